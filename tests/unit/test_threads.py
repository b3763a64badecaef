"""No thread of the package inherits the context of a request, as it would in free-threaded Python."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import django_idempotency

pytestmark = pytest.mark.wide

PROGRAM = """
from contextvars import ContextVar
from django_idempotency.core.threads import start_thread

tenant = ContextVar("tenant", default="nobody")
tenant.set("acme")
start_thread("test", lambda: print(tenant.get())).join()
"""


def test_a_thread_begins_with_an_empty_context():
    command = [sys.executable, "-X", "thread_inherit_context=1", "-c", PROGRAM]
    assert subprocess.check_output(command, text=True).strip() == "nobody"


def test_one_function_makes_all_threads():
    package = Path(django_idempotency.__file__).parent
    making = [each for each in package.rglob("*.py") if re.search(r"\b(Thread|Timer)\(", each.read_text("utf-8"))]
    assert making == [package / "core" / "threads.py"]
