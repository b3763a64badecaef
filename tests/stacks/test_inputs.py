"""Situations from public bug reports. They need settings of their own, and so a process of their own."""

import os
import subprocess
import sys

import pytest

SETTINGS = "tests.stacks.inputs.settings"


def run(*arguments, **variables):
    command = [sys.executable, "-m", *arguments]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, check=False, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_lockouts_partners_renewed_tokens_and_camel_case():
    run("pytest", "-n0", "-q", "--noconftest", "-Wdefault", f"--ds={SETTINGS}", "tests/stacks/inputs/cases.py")


@pytest.mark.parametrize("app", ["cacheops", "cachalot"])
def test_a_check_reports_a_query_cache_until_its_hint_is_followed(app):
    check = ("django", "check", "--tag=idempotency", f"--settings={SETTINGS}")
    assert "W087" in run(*check, CACHE_APP=app)
    assert "W087" not in run(*check, CACHE_APP=app, FOLLOWS_HINT="yes")
