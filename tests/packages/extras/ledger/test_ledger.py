"""django-rls-tenants and django-pghistory, whose execute wrappers add settings to the view's statements."""

import json
import os
import subprocess
import sys

import pytest
from django.db import connection

from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.skipif(connection.vendor != "postgresql", reason="both are for PostgreSQL")

ALL, SEVEN, EIGHT = ["of 7", "of 8"], ["of 7"], ["of 8"]
EXPECTED = {
    "block": [ALL, SEVEN, SEVEN, ALL, []],
    "duplicate": [ALL, SEVEN],
    "context_in_block": [ALL, EIGHT, SEVEN],
    "iterator": [SEVEN, EIGHT],
    "audit": ["ann", "ann", None, "bob", None],
}


def test_a_key_changes_neither_the_visible_rows_nor_the_audited_user(empty_database, subtests):
    command = [sys.executable, "-m", "tests.packages.extras.ledger.project"]
    played = json.loads(subprocess.check_output(command, cwd=ROOT, env=os.environ | {"DATABASE_URL": empty_database}))
    for program, expected in EXPECTED.items():
        with subtests.test(program):
            assert played[program] == [expected] * 4
