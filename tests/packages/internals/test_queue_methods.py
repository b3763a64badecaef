"""The installed queues have each method that ``claims/queue_calls.py`` patches, or their projects would get E089."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.full

PROJECT = """
import contextlib, importlib, django
from django.conf import settings

settings.configure(
    SECRET_KEY="secret",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency", "django_q"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    HUEY={"immediate": True},
    RQ_QUEUES={},
)
django.setup()
from django_idempotency.claims import queue_calls

for name, _, _ in queue_calls._METHODS:
    with contextlib.suppress(ModuleNotFoundError):  # Some brokers need a client, such as boto3.
        importlib.import_module(name)
print(sorted(queue_calls.missing_methods))
"""


def test_no_installed_queue_lacks_a_method_that_is_patched():
    pytest.importorskip("django_q")
    done = subprocess.run([sys.executable, "-c", PROJECT], capture_output=True, text=True, check=False)
    assert done.stdout.strip() == "[]", done.stderr
