"""The view, operation and resolver of the guide for any processor, as printed, against one that loses answers."""

from __future__ import annotations

import re
import sys
from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group, User
from rest_framework.test import APIRequestFactory, force_authenticate

from django_idempotency.core.states import ClaimVersion
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Happened
from django_idempotency.recovery import decisions
from django_idempotency.testing import recover_operations
from django_idempotency.testing.operations import let_time_pass as age_calls
from example_project.marketplace import models
from example_project.marketplace.models import Order
from tests.support.bank import Bank
from tests.support.card_payments import let_time_pass, record, sweep
from tests.support.recipes import find_recipe, run_recipe
from tests.support.walkthrough import REPOSITORY

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed", "no_operations")]


def booked():
    return list(Order.objects.filter(status="paid").values_list("charge", flat=True))


def read_status():
    return Order.objects.get().status


@pytest.fixture
def processor():
    with Bank() as bank:
        yield bank


@pytest.fixture
def operations(committed, no_operations, processor, settings, monkeypatch):
    settings.PROCESSOR_URL, settings.PROCESSOR_KEY = f"http://{processor.address}", "secret"
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setitem(sys.modules, "shop.models", models)
    orders = run_recipe("processors.md", "# shop/orders.py", __package__="shop")
    monkeypatch.setitem(sys.modules, "shop", SimpleNamespace(orders=orders))
    operations = run_recipe("processors.md", "# shop/operations.py", __package__="shop")
    monkeypatch.setitem(sys.modules, "shop.operations", operations)
    with operations.client:
        yield operations


@pytest.fixture
def pay(operations):
    """Send a request for the one order, and return its status."""
    view = run_recipe("processors.md", "# shop/views.py", __package__="shop").pay_order
    order = Order.objects.create(owner=User.objects.create(username="ann"), amount=500)

    def pay(token="good", *, key="first", user=order.owner, **more):
        request = APIRequestFactory().post(
            "/", {"token": token, **more}, format="json", headers={"Idempotency-Key": key}
        )
        force_authenticate(request, user)
        return view(request, pk=order.pk).status_code

    return pay


def test_a_reload_after_a_lost_answer_gets_409_and_the_order_has_one_charge(pay, processor):
    processor.faults = ["lost answer"]
    assert [pay(), pay("another token", key="reloaded")] == [503, 409]
    let_time_pass()
    assert (sweep(), pay("a third token", key="reloaded-again")) == (["finished"], 409)
    assert (len(processor.payments), booked()) == (1, ["pay_0"])


def test_a_reload_holds_no_key_and_charges_nothing_if_the_booking_has_a_unique_constraint(pay, processor, operations):
    book = operations.orders.book
    operations.orders.book = lambda order, charge: Group.objects.create(name=order) and book(order, charge)
    processor.faults = ["lost answer"]
    assert [pay(), pay("another token", key="reloaded")] == [503, 409]
    let_time_pass()
    assert (sweep(), len(processor.payments), Group.objects.count()) == (["finished"], 1, 1)
    assert not IdempotencyKey.objects.filter(state="in_flight").exists()


def test_a_second_card_pays_after_a_decline(pay):
    assert [pay("declined"), pay("good", key="second"), pay("declined")] == [402, 201, 402]
    assert booked() == ["pay_1"]


def test_a_payment_that_is_given_up_reopens_the_order(pay, processor):
    processor.faults = [401]
    assert [pay(), pay(key="second")] == [503, 409]
    (answer,) = recover_operations(after=timedelta(minutes=6))
    assert (answer.status, pay(key="third"), booked()) == (402, 201, ["pay_0"])


def test_the_amount_is_that_of_the_order_and_only_its_owner_can_pay(pay, processor):
    assert [pay(user=User.objects.create(username="bob")), pay(amount=1)] == [404, 201]
    assert [payment["amount"] for payment in processor.payments] == [500]


def read_table():
    """Yield PAID and FINAL of each processor in the guide."""
    page = (REPOSITORY / "docs/how-to/processors.md").read_text(encoding="utf-8")
    rows = re.findall(r'^\| (\w+) \|[^|]+\| "(\w+)" \| (".+") \|$', page, re.MULTILINE)
    assert len(rows) == 4
    for name, paid, cell in rows:
        final = tuple(re.findall(r'"(\w+)"', cell))
        for status in final:
            yield pytest.param(paid, final, status, id=f"{name} {status}")


@pytest.mark.parametrize("faults", [[], ["lost answer"]], ids=["answered", "looked up"])
@pytest.mark.parametrize(("paid", "final", "status"), list(read_table()))
def test_with_the_statuses_of_the_table_only_what_is_paid_is_booked(
    pay, processor, operations, paid, final, status, faults
):
    operations.find_payment.__globals__.update(PAID=paid, FINAL=final)
    processor.paid, processor.faults = status, [*faults]  # The status comes in a 201.
    pay()
    recover_operations()
    assert read_status() == ("paid" if status == paid else "open")


@pytest.mark.parametrize(("fault", "status", "charges"), [("lost request", "open", 0), ("lost answer", "paid", 1)])
def test_the_void_reopens_the_order_only_if_nothing_was_charged(pay, processor, operations, fault, status, charges):
    code = find_recipe("processors.md", "def cancel_payment") + find_recipe("processors.md", "# shop/operations.py")
    names = {"__name__": "shop.views", "__package__": "shop"}
    exec(code.replace("resolver=find_payment", "resolver=find_payment, void=cancel_payment"), names)
    sys.modules["shop.operations"].pay.definition = names["pay"].definition
    processor.faults = [fault]
    with names["client"]:
        assert pay() == 503
        let_time_pass()
        assert sweep() == ["finished"]
    assert (read_status(), len(processor.list_charges()), len(processor.cancelled)) == (status, charges, 1 - charges)


@pytest.fixture
def in_review(pay, processor):
    """The version of a key whose call got no answer, and may not be sent again."""
    processor.faults = ["lost request"]
    assert pay() == 503
    age_calls("default", timedelta(minutes=46))
    assert sweep() == ["needs_review"]
    let_time_pass()
    return ClaimVersion(record().pk, record().owner_token, record().lease_expires_at)


@pytest.mark.parametrize(("declined", "status"), [(False, "paid"), (True, "open")])
def test_a_person_who_answers_the_call_leaves_the_order_right(in_review, declined, status):
    attempt = Order.objects.get().attempt
    decisions.answer_by_person("default", in_review, lambda: None, attempt, Happened({"id": "pay_7"}, declined))
    assert read_status() == status


@pytest.mark.parametrize("decision", ["record the answer", "let a retry run it again"])
def test_after_other_decisions_the_order_refuses_all_keys_until_a_person_reopens_it(pay, in_review, decision):
    if decision == "record the answer":
        decisions.resolve_by_person("default", in_review, lambda: None, status=409, data={})
    else:
        decisions.release_by_person("default", in_review, lambda: None, whatever_happened=True)
    assert [pay(), pay(key="second"), read_status()] == [409, 409, "paying"]
    Order.objects.update(status="open")
    assert (pay(key="third"), booked()) == (201, ["pay_0"])


def test_a_payment_and_its_retry_send_one_request_to_the_processor(pay, processor):
    assert [pay(), pay()] == [201, 201]
    assert (len(processor.keys_sent), booked()) == (1, ["pay_0"])


@pytest.mark.parametrize("status", [402, 200])
def test_a_failed_payment_is_declined_whatever_status_the_processor_gives_it(pay, processor, status):
    processor.decline_status = status
    assert [pay("declined"), pay("declined")] == [402, 402]
    assert (len(processor.keys_sent), booked()) == (1, [])


@pytest.mark.parametrize("by_sweeper", [False, True])
@pytest.mark.parametrize("fault", ["lost answer", "lost request", 500])
@pytest.mark.parametrize(("token", "status", "bookings"), [("good", 201, ["pay_0"]), ("declined", 402, [])])
def test_a_call_without_an_answer_ends_in_one_payment(pay, processor, by_sweeper, fault, token, status, bookings):
    processor.faults = [fault]
    assert [pay(token), pay(token)] == [503, 409]
    let_time_pass()
    if by_sweeper:
        assert sweep() == ["finished"]
    assert pay(token) == status
    assert (len(set(processor.keys_sent)), len(processor.payments), booked()) == (1, 1, bookings)


def test_a_401_after_a_lost_answer_is_no_decline_and_the_key_prevents_a_second_charge(pay, processor):
    processor.faults, processor.search_lags = ["lost answer", 401], True
    for _ in range(2):
        assert pay() == 503
        assert IdempotencyKey.objects.get().state == "in_flight"
        let_time_pass()
    assert pay() == 201
    assert processor.keys_sent == [processor.payments[0]["reference"]] * 3
    assert booked() == ["pay_0"]


def test_a_pending_payment_is_booked_only_once_it_is_paid(pay, processor):
    assert pay("slow") == 503
    let_time_pass()
    assert (sweep(), booked()) == (["postponed"], [])
    processor.payments[0]["status"] = "paid"
    let_time_pass()
    assert (sweep(), pay("slow"), booked()) == (["finished"], 201, ["pay_0"])


def test_a_payment_of_an_expired_key_is_not_taken_for_that_of_its_reuse(pay, processor):
    assert pay("declined") == 402
    IdempotencyKey.objects.all().delete()
    processor.by_key.clear()
    processor.payments[0]["created"] -= 2 * 86_400
    processor.faults = ["lost request"]
    assert pay() == 503
    let_time_pass()
    assert (pay(), booked()) == (201, ["pay_1"])


def test_a_search_that_fails_does_not_count_as_no_payment(pay, processor):
    processor.faults, processor.search_is_down = ["lost answer"], True
    assert pay() == 503
    let_time_pass()
    assert (sweep(), len(processor.keys_sent)) == (["postponed"], 1)


def test_a_payment_is_found_without_sending_it_after_the_processor_has_forgotten_its_key(pay, processor):
    processor.faults = ["lost answer"]
    assert pay() == 503
    processor.by_key.clear()
    (answer,) = recover_operations(after=timedelta(hours=7))
    assert (answer.status, len(processor.keys_sent), booked()) == (201, 1, ["pay_0"])


def test_a_payment_that_is_not_found_within_the_retention_is_left_to_a_person(pay, processor):
    processor.faults, processor.search_lags = ["lost answer"], True
    assert pay() == 503
    age_calls("default", timedelta(minutes=46))
    let_time_pass()
    assert sweep() == ["needs_review"]
    assert (pay(), len(processor.keys_sent), booked()) == (409, 1, [])


def test_a_refusal_that_declined_does_not_list_leaves_the_payment_open(pay, processor):
    processor.faults = [400, 400]
    assert pay() == 503
    let_time_pass()
    assert (sweep(), booked()) == (["postponed"], [])


def test_a_processor_that_forgets_keys_sooner_than_declared_can_charge_twice(pay, processor):
    processor.faults, processor.search_lags = ["lost answer"], True
    assert pay() == 503
    processor.by_key.clear()
    let_time_pass()
    assert pay() == 201
    assert (len(processor.payments), booked()) == (2, ["pay_1"])
