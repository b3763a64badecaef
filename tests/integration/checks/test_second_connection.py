"""The setting SECOND_CONNECTION, and the check of where it leads."""

from urllib.parse import urlsplit

import pytest
from django.db import connection

from django_idempotency.checks.registered import check_databases, check_settings
from django_idempotency.transactions import connecting
from example_project.demo.ports import reserve_port
from example_project.demo.postgres import PostgresServer
from tests.support.processes.hot_standby import manage, standby_of

from .helpers import ids

pytestmark = pytest.mark.wide


@pytest.mark.parametrize(
    "value",
    [
        "secret",
        {"PASSWORD": "secret"},
        {"unknown": {"PASSWORD": "secret"}},
        {"default": {"password": "secret"}},
        {"default": {"OPTIONS": "secret"}},
    ],
)
def test_a_wrong_setting_is_reported_without_its_password(settings, value):
    settings.IDEMPOTENCY = {"SECOND_CONNECTION": value}
    faults = check_settings()
    assert ids(faults) == {"E001"}
    assert "unknown key" not in faults[0].msg
    assert "secret" not in faults[0].msg


@pytest.mark.parametrize("leads_to", ["the same database", "another database", "nothing"])
def test_the_address_must_lead_to_the_same_database(committed_on_server, settings, monkeypatch, leads_to):
    address = {
        "the same database": {"NAME": connection.settings_dict["NAME"]},
        "another database": {"NAME": "postgres" if connection.vendor == "postgresql" else "information_schema"},
        "nothing": {"HOST": "127.0.0.1", "PORT": reserve_port()},
    }[leads_to]
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"SECOND_CONNECTION": {"default": address}}
    monkeypatch.setattr(connecting, "within_test_environment", lambda: False)
    assert ("E090" in ids(check_databases(["default"]))) is (leads_to != "the same database")


@pytest.mark.thorough
def test_a_standby_fails_the_check(monkeypatch):
    def check(second):
        monkeypatch.setenv("SECOND_CONNECTION_PORT", str(urlsplit(second).port))
        return manage(primary.url, "check", "--database=default", "--settings=tests.support.sites.served_settings")

    with PostgresServer() as primary:
        manage(primary.url, "migrate", "--verbosity", "0").check_returncode()
        assert check(primary.url).returncode == 0
        with standby_of(primary.url) as standby:
            checked = check(standby)
    assert (checked.returncode, "E090" in checked.stderr, "standby" in checked.stderr) == (1, True, True)
