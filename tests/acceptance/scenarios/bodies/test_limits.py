"""The limits on input in docs/explanation/limits.md, under a cap on memory and processor time."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from django.db import connection

REFUSED_EARLY, READ_WHOLE = [400, True], [201, False]

EXPECTED = {
    **{
        f"{case} {url}": REFUSED_EARLY
        for case in ("form", "long field")
        for url in ("/form/", "/key-in-form/", "/drf/")
    },
    "many fields": REFUSED_EARLY,
    "many files": REFUSED_EARLY,
    "signed body": REFUSED_EARLY,
    "key in large JSON": REFUSED_EARLY,
    "upload": READ_WHOLE,
    "streamed JSON": READ_WHOLE,
    "file that curl calls a form": READ_WHOLE,
    "recorded form": [201, 201, 422],
    "recorded long field": [201, 201, 422],
    "key": [201, 400, 400],
    "key in JSON": [400, 400, 400],
    "query": 400,
    "content type": 201,
    "deep JSON": [201, 400, 400],
    "numbers in JSON": [201, 201, 201],
    "refund": [201, 400, 400],
    "refund_rounded": [201, 400, 400],
    "refund_bare": [201, 400, 400],
    "argument": [201, 400, 400, 400],
    "argument without protection": 400,
    "argument after a payment": 503,  # A 400 would deny the payment. The retry gets its answer.
    "parameter in the REST framework": [201, 400],
    # The last number of an operation is how many calls it has made.
    "around the depth of MariaDB": [[201, 1]] * 7,
    "parameter of 35 levels": [201, 1],
    "parameter of 64 levels": [201, 1],
    "parameter of 65 levels": [400, 0],
    "parameter of 100 levels": [400, 0],
    "parameter of 700 levels": [400, 0],
    "parameter of many digits": [400, 0],
    "deep parameter, resumed": [503, 201, 1],
    "deep answer, resumed": [503, 201, 1],
    "too deep answer": [503, 409, 1],
}

ONLY_ON_MARIADB = {
    "parameter beyond a packet": [400, 0],
    "answer beyond a packet": [503, 409, 1],
    "task beyond a packet": ["staged", "BeyondLimit"],
}


@pytest.mark.wide
@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not enforce the cap on memory")
@pytest.mark.django_db(transaction=True)
def test_input_beyond_a_limit_is_refused_with_little_memory_and_time(tmp_path):
    database = {name: connection.settings_dict[name] for name in ("ENGINE", "NAME", "USER", "PASSWORD", "HOST", "PORT")}
    if connection.vendor == "mysql":
        database["OPTIONS"] = connection.settings_dict["OPTIONS"]  # They may name the server's socket.
    if connection.vendor == "sqlite":
        database["NAME"] = str(tmp_path / "capped.sqlite3")
    run = subprocess.run(
        [sys.executable, "-m", "tests.acceptance.scenarios.capped_process", json.dumps(database)],
        env={**os.environ, "MALLOC_ARENA_MAX": "1"},  # Each further arena reserves 64 MiB of the cap.
        cwd=Path(__file__).parents[4],
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 0, run.stderr
    outcomes = dict(map(json.loads, run.stdout.splitlines()))
    assert outcomes == EXPECTED | (ONLY_ON_MARIADB if connection.vendor == "mysql" else {})
