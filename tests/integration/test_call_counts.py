"""What a key costs must not rise unnoticed. The calls of our own functions stand for it, because they do not vary.

If a rise is worth its price, or the counts have fallen, copy the line that the failure shows into ``CALLS``.
``python -m tests.programs.bench.call_trace --show atomic`` shows each call of a request.
"""

import json
import subprocess
import sys

import pytest
from django.db import connection

from tests.support.repository.releases import ROOT

CALLS = {
    "sqlite": {"fresh": 402, "ten blocks": 646, "replay": 279, "GET": 34},
    "postgresql": {"fresh": 367, "ten blocks": 759, "replay": 280, "GET": 34},
}

TOLERANCE = 0.03


def assert_usual_calls(vendor, database):
    command = [sys.executable, "-m", "tests.support.sites.counted_calls", json.dumps(database)]
    counts = json.loads(subprocess.check_output(command, cwd=ROOT))
    # A fall counts too, because a later rise could hide behind a number that is too high.
    changed = [name for name, usual in CALLS[vendor].items() if abs(counts[name] - usual) >= usual * TOLERANCE]
    assert not changed, f'The counts are now\n"{vendor}": {json.dumps(counts)},'


def test_requests_make_their_usual_number_of_calls():
    assert_usual_calls("sqlite", {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"})


@pytest.mark.wide
@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="only PostgreSQL has these guards for blocks")
@pytest.mark.django_db(transaction=True)
def test_requests_make_their_usual_number_of_calls_on_postgresql():
    names = ("ENGINE", "NAME", "USER", "PASSWORD", "HOST", "PORT")
    assert_usual_calls("postgresql", {name: connection.settings_dict[name] for name in names})
