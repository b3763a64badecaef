"""Situations from public bug reports. They need settings of their own, and so a process of their own."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.repository.releases import RELEASES, ROOT, export

SETTINGS = "tests.packages.stacks.inputs.settings"


def run(*arguments, **variables):
    command = [sys.executable, "-m", *arguments]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, check=False, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_lockouts_partners_renewed_tokens_and_camel_case():
    run("pytest", "-n0", "-q", "--noconftest", "-Wdefault", f"--ds={SETTINGS}", "tests/packages/stacks/inputs/cases.py")


@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_a_request_of_a_release_is_replayed_under_a_scope_that_adds_a_tenant_to_a_knox_token(release, tmp_path):
    def sell(package, *scopes):
        command = [sys.executable, ROOT / "tests/packages/stacks/inputs/till.py", tmp_path, *scopes]
        environment = os.environ | {"PYTHONPATH": str(package)}
        return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)

    assert sell(export(RELEASES[release], tmp_path / "release"), "plain") == [{"status": 201, "sales": 1}]
    assert sell(ROOT, "plain", "per_token") == [{"status": 201, "sales": 1}] * 2


@pytest.mark.parametrize("permissions", ["app", "app app", "app customer", "customer app"])
def test_a_request_of_0_6_0_with_api_keys_is_replayed(permissions, tmp_path):
    def order(package, *customers):
        command = [
            sys.executable,
            ROOT / "tests/packages/stacks/inputs/customers.py",
            tmp_path,
            permissions,
            *customers,
        ]
        environment = os.environ | {"PYTHONPATH": str(package)}
        return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)

    assert order(export(RELEASES["0.6.0"], tmp_path / "release"), "north") == [{"status": 201, "orders": 1}]
    assert order(ROOT, "north") == [{"status": 201, "orders": 1}]


@pytest.mark.parametrize("app", ["cacheops", "cachalot"])
def test_a_check_reports_a_query_cache_until_its_hint_is_followed(app):
    check = ("django", "check", "--tag=idempotency", f"--settings={SETTINGS}")
    assert "W087" in run(*check, CACHE_APP=app)
    assert "W087" not in run(*check, CACHE_APP=app, FOLLOWS_HINT="yes")
