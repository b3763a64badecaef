"""django-rls-tenants and django-pghistory, whose execute wrappers add settings to the view's statements."""

import json
import os
import subprocess
import sys
from urllib.parse import urlsplit

import pytest
from django.db import connection

from tests.support.processes.poolers import pgbouncer
from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.skipif(connection.vendor != "postgresql", reason="both are for PostgreSQL")

RANDOM_VIEWS = 40
ALL, SEVEN, EIGHT = ["of 7", "of 8"], ["of 7"], ["of 8"]
EXPECTED = {
    "block": [ALL, SEVEN, SEVEN, ALL, []],
    "duplicate": [ALL, SEVEN],
    "context_in_block": [ALL, EIGHT, SEVEN],
    "iterator": [SEVEN, EIGHT],
    "audit": ["ann", "ann", None, "bob", None],
}


@pytest.fixture(params=["direct", pytest.param("pgbouncer", marks=pytest.mark.thorough)])
def url(request, empty_database, tmp_path):
    if request.param == "direct":
        yield empty_database
        return
    name = urlsplit(empty_database).path[1:]
    with pgbouncer(tmp_path, size=1, entry=connection.settings_dict | {"NAME": name}) as port:
        yield f"postgres://any@127.0.0.1:{port}/{name}"


def test_a_key_changes_neither_the_visible_rows_nor_the_audited_user(url, subtests):
    command = [sys.executable, "-m", "tests.packages.extras.ledger.project", str(RANDOM_VIEWS)]
    played = json.loads(subprocess.check_output(command, cwd=ROOT, env=os.environ | {"DATABASE_URL": url}))
    for program, expected in EXPECTED.items():
        with subtests.test(program):
            assert played[program] == [expected] * 4
    for seed, (without, *keyed) in enumerate(played["random"]):
        with subtests.test(seed=seed):
            assert keyed == [without] * 3
    seen = [statement for without, *_ in played["random"] for statement in without]
    assert {tuple(rows) for rows, _ in seen} == {(), ("of 7",), ("of 8",)}
    assert {user and json.loads(user)["user"] for _, user in seen} == {"", "ann", "böb"}
