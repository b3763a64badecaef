"""With a unique key, a view answers and writes as it does without, whatever else the project has installed."""

import json
import os
import subprocess
import sys
from fnmatch import fnmatchcase
from itertools import combinations
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from django.db import connection

from .stacks import STACKS, are_compatible, choose_projects

INTENDED = [
    # attempt, shape, aspect
    # A crash rolls the view's writes back.
    ("with a key", "exception", "rolled back"),
    # The scope reads the user from the session, which these pages would not do by themselves.
    ("with a key", "*page", "header Vary"),
    # A replay says that it is one, sets no cookies, and is no stream.
    ("retry", "*", "header Idempotent-Replayed"),
    ("retry", "page", "cookies"),
    ("retry", "stream", "header Content-Length"),
]


@pytest.fixture(scope="module")
def redis_url():
    """A server of its own, because cacheops can only empty a whole database."""
    with TemporaryDirectory() as folder:
        socket = Path(folder, "redis")
        command = ["redis-server", "--port", "0", "--unixsocket", socket, "--save", ""]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
            try:
                assert any("ready to accept" in line.lower() for line in server.stdout)
                yield f"unix://{socket}"
            finally:
                server.terminate()


def is_intended(difference):
    case = (difference["attempt"], difference["shape"], difference["aspect"])
    return any(all(map(fnmatchcase, case, row, strict=False)) for row in INTENDED)


@pytest.mark.parametrize("names", [[], *choose_projects()], ids=lambda names: "+".join(names) or "no_stack")
def test_a_key_changes_only_what_is_intended(names, redis_url, tmp_path):
    assert connection.vendor == "postgresql", "The comparison needs PostgreSQL."
    database = {name: connection.settings_dict[name] for name in ("ENGINE", "HOST", "PORT", "USER", "PASSWORD")}
    database["NAME"] = f"{connection.settings_dict['NAME']}_stacks_{os.getpid()}"
    database["OPTIONS"] = {"options": "-c synchronous_commit=off"}  # Thousands of commits would wait for the disk.
    environment = os.environ | {"STACKS_DATABASE": json.dumps(database), "STACKS_REDIS": redis_url}
    report = tmp_path / "differences.json"
    subprocess.run([sys.executable, "-m", "tests.packages.stacks", report, *names], env=environment, check=True)
    unintended = [json.dumps(each) for each in json.loads(report.read_text()) if not is_intended(each)]
    if unintended:
        pytest.fail("\n".join(unintended), pytrace=False)


def test_each_compatible_pair_of_stacks_meets_in_a_project():
    met = {pair for project in choose_projects() for pair in combinations(project, 2)}
    assert met == set(filter(are_compatible, combinations(STACKS, 2)))
