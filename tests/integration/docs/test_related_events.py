"""The recipes of docs/how-to/webhooks.md for events that have different ids and one subject, as they are printed."""

from __future__ import annotations

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import permutations
from threading import Event
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from django.db import connection, connections
from django.test import RequestFactory
from django.test.utils import isolate_apps

from tests.support.repository.recipes import find_recipe, run_recipe
from tests.support.timing.waiting import until_waiting

from .webhook_helpers import SECRET, sign_for_stripe

pytestmark = pytest.mark.full


@pytest.fixture
def shop(committed_on_server, monkeypatch):
    """The models of the guide, with their tables."""
    names = {"__name__": "django.contrib.auth.printed"}  # A model needs an app.
    with isolate_apps("django.contrib.auth"):
        for words in ("class Purchase", "class Subscription"):
            exec(find_recipe("webhooks.md", words), names)
    models = {name: names[name] for name in ("Wallet", "Purchase", "Subscription")}
    monkeypatch.setitem(sys.modules, "shop.models", SimpleNamespace(**models))
    with connection.schema_editor() as editor:
        for model in models.values():
            editor.create_model(model)
    yield SimpleNamespace(**models)
    with connection.schema_editor() as editor:
        for model in models.values():
            editor.delete_model(model)


@pytest.fixture
def receive(shop, settings):
    """Return a function that delivers events to the printed view, whose ``handle`` calls a printed function."""
    pytest.importorskip("stripe")
    settings.STRIPE_WEBHOOK_SECRET = SECRET

    def receive(name, **names):
        function = getattr(run_recipe("webhooks.md", f"def {name}", __package__="shop", **names), name)
        recipe = run_recipe("webhooks.md", "def stripe_event", handle=lambda event: function(*event["arguments"]))

        def deliver(event, *arguments):
            body = json.dumps({"id": event, "arguments": arguments}).encode()
            request = RequestFactory().post("/", body, "application/json", headers=sign_for_stripe(body))
            assert recipe.stripe_event(request).status_code == 200

        return deliver

    return receive


def overtake(slow, fast, *, table):
    """Stop ``slow`` before its first UPDATE of the table, until ``fast`` waits for one of its locks."""
    if connection.vendor != "postgresql":
        pytest.skip("this race is arranged with the locks of PostgreSQL")
    has_stopped, may_go_on = Event(), Event()

    def stop(execute, sql, *arguments):
        if sql.startswith(f'UPDATE "{table}"'):
            has_stopped.set()
            assert may_go_on.wait(60)
        return execute(sql, *arguments)

    def run(deliver, wrapper):
        try:
            with connection.execute_wrapper(wrapper):
                deliver()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(2) as pool:
        first = pool.submit(run, slow, stop)
        assert has_stopped.wait(60)
        second = pool.submit(run, fast, lambda execute, *arguments: execute(*arguments))
        try:
            until_waiting(containing="auth_")
        finally:
            may_go_on.set()
        first.result()
        second.result()


def test_two_events_for_one_purchase_credit_it_once_and_the_next_purchase_counts(shop, receive):
    deliver, wallet = receive("credit_purchase"), shop.Wallet.objects.create()
    deliver("checkout-completed", "pay_1", wallet.pk, 100)
    deliver("payment-succeeded", "pay_1", wallet.pk, 100)
    assert shop.Wallet.objects.get().credits == 100
    deliver("next-payment-succeeded", "pay_2", wallet.pk, 100)
    assert shop.Wallet.objects.get().credits == 200


def test_two_events_for_one_purchase_that_arrive_at_once_credit_it_once(shop, receive):
    deliver, wallet = receive("credit_purchase"), shop.Wallet.objects.create()
    overtake(
        lambda: deliver("checkout-completed", "pay_1", wallet.pk, 100),
        lambda: deliver("payment-succeeded", "pay_1", wallet.pk, 100),
        table="auth_wallet",
    )
    assert shop.Wallet.objects.get().credits == 100


def test_a_late_event_of_an_active_subscription_saves_what_the_provider_says_by_then(shop, receive):
    deliver = receive("refresh_subscription", fetch_status={"sub_1": "canceled"}.get)
    deliver("canceled", "sub_1")
    deliver("active", "sub_1")
    assert shop.Subscription.objects.get().status == "canceled"


@pytest.mark.parametrize("is_known", [True, False], ids=["known subscription", "new subscription"])
def test_the_older_answer_of_the_provider_is_not_saved_last(shop, receive, is_known):
    if is_known:
        shop.Subscription.objects.create(pk="sub_1", status="trialing")
    deliver = receive("refresh_subscription", fetch_status=Mock(side_effect=["active", "canceled"]))
    overtake(lambda: deliver("active", "sub_1"), lambda: deliver("canceled", "sub_1"), table="auth_subscription")
    assert shop.Subscription.objects.get().status == "canceled"


def test_an_event_is_handled_again_if_the_provider_could_not_be_asked(shop, receive):
    deliver = receive("refresh_subscription", fetch_status=Mock(side_effect=[TimeoutError, "canceled"]))
    with pytest.raises(TimeoutError):
        deliver("canceled", "sub_1")
    assert not shop.Subscription.objects.exists()
    deliver("canceled", "sub_1")
    assert shop.Subscription.objects.get().status == "canceled"


def test_the_highest_version_stays_in_any_order_of_the_events(shop, receive):
    deliver = receive("record_subscription")
    for number, events in enumerate(permutations(enumerate(["trialing", "active", "canceled"]))):
        for version, status in events:
            deliver(f"{number}-{status}", f"sub_{number}", status, version)
    assert list(shop.Subscription.objects.values_list("status", flat=True)) == ["canceled"] * 6
