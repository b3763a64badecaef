"""Values that earlier formats have stored, under today's code, which also has more classes registered."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.repository.releases import ROOT

from .workers import scratch_database

pytestmark = pytest.mark.full


@pytest.fixture
def run(release, folder):
    def run(version, *, writer, old_format=3):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")} | {
            "PYTHONPATH": str(ROOT if version == "new" else release(old_format)),
            "DJANGO_SETTINGS_MODULE": "shop.settings",
            "SHOP_DATABASE": json.dumps(database),
        }
        command = [sys.executable, "-m", "shop.values", version, writer, str(old_format)]
        return json.loads(subprocess.check_output(command, cwd=Path(__file__).parent, env=environment))

    with scratch_database(folder) as database:
        yield run


def test_the_values_keys_and_fingerprints_of_format_3_still_hold(run):
    old, new = run("old", writer="old"), run("new", writer="old")
    assert old["results"]["classes"] == "['declined', {'content': [Decimal('1.50')]}]"
    assert new["results"] == new["steps"] == old["results"]
    assert new["runs"] == [f"operation {name}" for name in old["steps"]]


@pytest.mark.parametrize("number", [4, 5, 6])
def test_the_values_keys_and_fingerprints_since_format_4_still_hold(run, number):
    old = run("old", writer="old", old_format=number)
    new = run("new", writer="old", old_format=number)
    assert old["results"]["keys"] == "{17: 2}"
    assert new["results"] == new["steps"] == old["results"]
    assert new["runs"] == [f"operation {name}" for name in old["steps"]]
