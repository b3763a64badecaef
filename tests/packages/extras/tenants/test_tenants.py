"""django-tenants and django-pgschemas: each tenant has a schema, and all share one table of keys."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from django.db import connection

pytestmark = pytest.mark.skipif(connection.vendor != "postgresql", reason="only PostgreSQL has schemas")


@pytest.mark.parametrize(
    ("scoped", "second"), [("yes", '201 "ann-of-globex"'), ("no", "422")], ids=["as documented", "check silenced"]
)
def test_a_user_gets_no_response_of_another_tenant(empty_database, scoped, second):
    project = subprocess.run(
        [sys.executable, "-m", "tests.packages.extras.tenants.project"],
        env=os.environ | {"DATABASE_URL": empty_database, "SCOPED": scoped},
        capture_output=True,
        check=False,
        text=True,
    )
    assert project.returncode == 0, project.stderr
    *_, acme, globex, again, after_constraint, after_resets, in_last_phase, of_sweeper = project.stdout.splitlines()
    assert acme.strip() == '201 "ann-of-acme"'
    assert globex.startswith(second)
    assert again == '201 "ann-of-acme" true'
    assert after_constraint == "402 true"
    assert after_resets.strip() == "400"
    assert in_last_phase == "ann-of-acme"
    assert of_sweeper == "public"


def test_a_new_project_with_django_pgschemas_migrates_and_keeps_keys(empty_database):
    project = subprocess.run(
        [sys.executable, "-m", "tests.packages.extras.tenants.pgschemas"],
        env=os.environ | {"DATABASE_URL": empty_database},
        capture_output=True,
        check=False,
        text=True,
    )
    assert project.returncode == 0, project.stderr
    assert project.stdout.splitlines()[-3:] == ["north 1", "south 1", "north 1"]


@pytest.mark.timeout(900)
def test_work_ends_the_same_whoever_finishes_it(empty_database, tmp_path):
    tests = Path(__file__).parent / "finishing.py"
    options = ["-n0", "-q", "--noconftest", "--tb=short", "-Wdefault", "--ds=tests.packages.extras.tenants.settings"]
    project = subprocess.run(
        [sys.executable, "-m", "pytest", *options, str(tests)],
        env=os.environ | {"DATABASE_URL": empty_database, "BROKER_FOLDER": str(tmp_path)},
        capture_output=True,
        check=False,
        text=True,
    )
    assert project.returncode == 0, project.stdout + project.stderr
