"""mod_wsgi runs each site of a process in an interpreter of its own."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.wide

SITE = """
from django.conf import settings
settings.configure(SECRET_KEY="secret")
from django_idempotency.conf import current
from django_idempotency.storage.encryption import decrypt, encrypt

stored = b"\\0enc1" + current().first_key.id + bytes(50)
for use, data in [(encrypt, b"body"), (decrypt, stored)]:
    try:
        use(data, bound_to="a record")
    except Exception as error:
        print(repr(error), flush=True)
"""


def test_the_error_in_a_second_interpreter_names_the_directive_of_mod_wsgi():
    pytest.importorskip("_testcapi")
    program = f"import _testcapi, cryptography.exceptions; _testcapi.run_in_subinterp({SITE!r})"
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    assert ran.stdout.count("WSGIApplicationGroup %{GLOBAL}") == 2, ran.stdout + ran.stderr
