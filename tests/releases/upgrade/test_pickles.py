"""An error that the latest release has pickled, as into Celery's results, names the module that it was in."""

import pickle
import subprocess
import sys

import pytest

pytestmark = pytest.mark.wide

PICKLE_ERRORS = """
import pickle, sys, django
from django.conf import settings
settings.configure(INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency"])
django.setup()
import django_idempotency.drf, django_idempotency.functions, django_idempotency.operations

errors = [Exception]
for error in errors:
    errors += error.__subclasses__()
ours = [each for each in errors if each.__module__.startswith("django_idempotency") and each.__name__[0] != "_"]
pickle.dump({each.__name__: each for each in ours}, sys.stdout.buffer)
"""


def test_pickle_finds_each_error_of_the_latest_release(release):
    errors = pickle.loads(subprocess.check_output([sys.executable, "-c", PICKLE_ERRORS], cwd=release("latest")))
    assert "NotStorable" in errors
    assert [each.__name__ for each in errors.values()] == list(errors)
