"""``If-Match`` on actions that call an operation, whoever finishes it."""

from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from unittest.mock import Mock

import pytest
from django.db import connection
from rest_framework.response import Response

from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.core.states import ClaimVersion
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.recovery.decisions import resolve_by_person
from django_idempotency.testing import recover_operations
from django_idempotency.testing.operations import let_time_pass
from tests.support.databases.advisory_locks import run_together
from tests.support.payments.order_programs import Action, Payment
from tests.support.processes.forks import run_and_kill
from tests.support.sites.versioned import action_that

PAYS = Payment(None, "pays", "related row")
TIMES_OUT = replace(PAYS, bank="times out")
PATCH = Action()


def send(shop, name, plan, tag=None):
    return shop.send(name, plan, tag or shop.read_order()[0])[0]


@pytest.mark.wide
@pytest.mark.parametrize("shop", ["django-concurrency"], indirect=True)
@pytest.mark.parametrize("booking", ["save", "compare and set", "partial_update"])
def test_an_action_books_after_its_operation(shop, booking):
    assert send(shop, "a", Action((PAYS, booking, "show"))) == 200
    assert shop.read_order()[1] != ("old", "old")
    assert send(shop, "b", Action((PAYS, "show")), tag=1) == 412


@pytest.mark.wide
def test_a_repeated_action_goes_on_with_its_operation(shop):
    pay = Action((TIMES_OUT, "save", "show"))
    assert send(shop, "a", pay) == 500
    shop.let_time_pass()
    assert (send(shop, "a", pay), list(shop.charges.values())) == (200, ["a"])
    assert not IdempotencyKey.objects.filter(state="in_flight").exists()


@pytest.mark.wide
def test_an_action_destroys_an_order_that_a_service_has_saved(shop):
    assert send(shop, "a", Action(("save by id", "destroy"))) == 204


@pytest.mark.parametrize("edit", [PATCH, Action(("save", "show"))], ids=["patch", "action"])
@pytest.mark.parametrize("mode", [None, "PHASED"])
def test_the_tag_of_an_unfinished_payment_serves_a_patch_and_no_other_action(shop, edit, mode):
    assert send(shop, "a", Action((TIMES_OUT, "show"), "PHASED")) == 503
    assert send(shop, "b", edit) == (200 if edit is PATCH else 412)
    assert send(shop, "c", Action((PAYS, "show"), mode)) == 412
    assert list(shop.charges.values()) == ["a"]


def test_an_action_that_fails_after_it_has_updated_the_row_changes_the_tag(shop):
    assert send(shop, "a", Action(("update rows", "return 409"))) == 409
    assert send(shop, "b", PATCH, tag=1) == 412


@pytest.mark.wide
def test_of_racing_actions_with_and_without_a_transaction_one_takes_effect(shop):
    if connection.vendor == "sqlite":
        pytest.skip("SQLite has one writer")
    plans = [Action(("related row", "show"), transaction=block) for block in (None, "action")]
    for _ in range(40):
        tag = shop.read_order()[0]
        run_together(*[lambda plan=plan, tag=tag: shop.send("a", plan, tag) for plan in plans])
    assert len(shop.read_related()) == 40


@pytest.mark.wide
@pytest.mark.parametrize("has_tag", [True, False])
@pytest.mark.parametrize("bank", ["times out", "times out and declines"])
def test_what_a_sweeper_books_is_not_overwritten_with_the_tag_of_the_first_phase(shop, has_tag, bank):
    pay = Action((Payment("save by id", bank, "update rows"), "show"), "PHASED")
    assert shop.send("a", pay, 1 if has_tag else None)[0] == 503
    pending = shop.read_order()[0]
    shop.let_time_pass()
    shop.sweep()
    assert send(shop, "b", PATCH, tag=pending) == 412


@pytest.mark.wide
def test_recover_operations_finishes_a_payment_that_has_reserved_its_row(shop):
    assert send(shop, "a", Action((TIMES_OUT, "show"), "PHASED")) == 503
    assert [answer.status for answer in recover_operations()] == [201]


@pytest.mark.wide
def test_a_payment_that_a_person_has_answered_spends_its_tag(shop):
    assert send(shop, "a", Action((TIMES_OUT, "show"), "PHASED")) == 503
    shop.let_time_pass()
    seen = IdempotencyKey.objects.filter(key="a").values_list("pk", "owner_token", "lease_expires_at").get()
    resolve_by_person("default", ClaimVersion(*seen), lambda: None, status=201, data={})
    assert send(shop, "b", Action((PAYS, "show"), "PHASED"), tag=1) == 412


@pytest.mark.wide
def test_a_sweeper_raises_the_version_for_an_action_that_is_killed_after_its_payment(shop):
    pay = Action((replace(PAYS, last_phase="update rows"), "show"), "PHASED")
    run_and_kill(lambda: send(shop, "a", pay), "after_commit", "default")
    assert shop.read_order() == (1, ("old", "a paid"))
    shop.let_time_pass()
    assert [send(shop, "b", plan) for plan in (pay, PATCH)] == [412, 412]
    shop.sweep()
    assert [send(shop, "b", PATCH, tag=1), send(shop, "b", PATCH)] == [412, 200]


@pytest.mark.wide
def test_the_version_stays_until_an_unfinished_payment_has_been_declined(shop):
    payment = Payment("update rows", "times out and declines", "related row")
    assert shop.send("a", Action((payment, "show"), "PHASED"), None)[0] == 503
    assert shop.read_order() == (1, ("old", "a pending"))  # Its last phase may compare the version.
    shop.let_time_pass()
    shop.sweep()
    assert shop.read_order() == (2, ("old", "a pending"))


@pytest.mark.wide
@pytest.mark.parametrize("serve_model", [()], indirect=True)
def test_each_unfinished_operation_of_an_action_keeps_a_second_payment_away(model, serve_model, no_operations):
    send_mail, charge = Mock(side_effect=[TimeoutError, "sent"]), Mock(side_effect=TimeoutError)

    def declare(name, call):
        @once(key="{key}")
        @operation(f"tests.{name}", downstream_takes_keys=True)
        def run(op, *, key):
            return op.finish(partial(str, op.call(name, call)))

        return run

    notify, pay = declare("notify", send_mail), declare("pay", charge)

    def notify_and_pay(view, order):
        with suppress(OutcomeUnknown):
            notify(key="order")
        with suppress(OutcomeUnknown):
            pay(key=view.request.data["card"])
        return Response(status=503)

    send = partial(serve_model(model, ship=action_that(notify_and_pay)), "post", "1/ship", if_match='"1"')
    assert send({"card": "first"}).status_code == 503
    let_time_pass("default", timedelta(hours=1))
    assert (send({"card": "second"}).status_code, charge.call_count) == (412, 1)
