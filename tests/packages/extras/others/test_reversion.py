"""The middleware of django-reversion."""

import json
import subprocess
import sys

from tests.support.repository.releases import ROOT


def run_with(middleware):
    command = [sys.executable, "-m", "tests.packages.extras.others.reversion_project", middleware]
    ids, statuses, versions = json.loads(subprocess.check_output(command, cwd=ROOT))
    return "W043" in ids, statuses, versions


def test_the_check_names_the_middleware_under_which_each_key_fails():
    assert run_with("reversion.middleware.RevisionMiddleware") == (True, [500, 500], 0)


def test_the_subclass_of_the_hint_serves_keys_and_saves_one_version():
    assert run_with("__main__.WithoutTransaction") == (False, [201, 201], 1)
