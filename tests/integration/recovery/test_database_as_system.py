"""A database fails in a call or a resolver. Any but that of the key counts as another system."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections, transaction

from tests.support.repository.releases import ROOT

from .cause_helpers import fail_to_pay, groups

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


def test_a_time_out_in_the_transaction_of_a_call_is_a_failure_of_the_database_of_the_key(workshop):
    connection = connections[workshop.alias]
    if connection.vendor != "postgresql":
        pytest.skip("It needs statement_timeout.")

    def query():
        with transaction.atomic(using=connection.alias), connection.cursor() as cursor:
            cursor.execute("SET LOCAL statement_timeout = 1")
            cursor.execute("SELECT pg_sleep(60)")

    fail_to_pay(workshop, query)
    assert "ended in QueryCanceled" in workshop.row().held_reason
    assert groups(workshop) == [("bank", "database")]


def test_another_database_that_fails_within_a_transaction_on_that_of_the_key_is_still_a_system(workshop, ask_ledger):
    fail_to_pay(workshop, transaction.atomic(using=workshop.alias)(ask_ledger))
    assert_counted_by_the_alert(workshop)
