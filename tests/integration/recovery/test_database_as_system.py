"""A call or a resolver uses another database than that of the key, and that database is down."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections

from tests.support.releases import ROOT

from .test_causes import fail_to_pay, groups

pytestmark = pytest.mark.wide


@pytest.fixture
def ask_ledger(any_alias, workshop, tmp_path):
    """Query a database that cannot be opened, because its folder does not exist."""
    missing = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "gone/ledger")}
    connections.settings["ledger"] = connections.configure_settings({"default": missing})["default"]
    ledger = connections["ledger"]
    yield lambda *_: ledger.cursor()
    del connections["ledger"], connections.settings["ledger"]


def assert_counted_by_the_alert(workshop):
    rules = (ROOT / "docs/monitoring/alerts.yml").read_text(encoding="utf-8")
    selected = re.findall(r'cause=~"(.+?)"', rules.partition("alert: IdempotencyWaitingForSystem")[2])[0]
    assert groups(workshop) == [("bank", "no_answer")]
    assert "no_answer" in selected.split("|")


def test_a_call_to_another_database_that_is_down_counts_as_waiting_for_a_system(workshop, ask_ledger):
    fail_to_pay(workshop, ask_ledger)
    assert workshop.row().held_reason.startswith("the call 'charge' to 'bank' ended in OperationalError")
    assert_counted_by_the_alert(workshop)


def test_a_resolver_that_asks_another_database_that_is_down_counts_as_waiting_for_a_system(workshop, ask_ledger):
    fail_to_pay(workshop, TimeoutError(), resolver=ask_ledger)
    assert re.search("OperationalError .* in the resolver", workshop.swept().reason)
    assert_counted_by_the_alert(workshop)


def test_a_call_that_asks_another_database_in_a_thread_counts_as_waiting_for_a_system(workshop, ask_ledger):
    def ask():
        return connections["ledger"].cursor()

    with ThreadPoolExecutor(1) as pool:
        fail_to_pay(workshop, lambda: pool.submit(ask).result())
    assert_counted_by_the_alert(workshop)
