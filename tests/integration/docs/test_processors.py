"""The view, operation and resolver of the guide for any processor, as printed, against one that loses answers."""

from __future__ import annotations

import re
import sys
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from django.contrib.auth.models import Group, User
from django.utils import timezone
from rest_framework.test import APIRequestFactory, force_authenticate

from django_idempotency.core.states import ClaimVersion
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Happened
from django_idempotency.recovery import decisions
from django_idempotency.testing import recover_operations
from django_idempotency.testing.operations import let_time_pass as age_calls
from example_project.payments import models
from example_project.payments.models import Order
from tests.support.payments.bank import Bank
from tests.support.payments.card_payments import let_time_pass, record, sweep
from tests.support.repository.recipes import find_recipe, run_recipe
from tests.support.repository.walkthrough import REPOSITORY

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed_on_server", "no_operations")]


def booked():
    return list(Order.objects.filter(status="paid").values_list("charge", flat=True))


def read_status():
    return Order.objects.get().status


@pytest.fixture
def processor():
    with Bank() as bank:
        yield bank


@pytest.fixture
def operations(committed_on_server, no_operations, processor, settings, monkeypatch):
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
def jobs(operations):
    return run_recipe("processors.md", "# shop/jobs.py", __package__="shop")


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
    operations.orders.book = lambda order, *payment: Group.objects.create(name=order) and book(order, *payment)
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
    """Return PAID and FAILED of each processor in the guide."""
    page = (REPOSITORY / "docs/how-to/processors.md").read_text(encoding="utf-8")
    rows = re.findall(r'^\| (\w+) \|[^|]+\| ("[^|]+") \| (".+") \|$', page, re.MULTILINE)
    return {name: [tuple(re.findall(r'"(\w+)"', cell)) for cell in cells] for name, *cells in rows}


# The names are from `resultCode` in Adyen's SDK, PayPal's schema `capture_status`, `Payment.status` in Square's SDK and
# https://docs.mollie.com/docs/status-change. That "FAILED" and "Error" never move money is assumed.
STATUSES = {
    "Adyen": {201: "Authorised", 402: "Refused Cancelled Error", 202: "Pending Received RedirectShopper"},
    "PayPal": {201: "COMPLETED PARTIALLY_REFUNDED REFUNDED", 402: "DECLINED FAILED", 202: "PENDING"},
    "Square": {201: "COMPLETED", 402: "CANCELED FAILED", 202: "APPROVED PENDING"},
    "Mollie": {201: "paid", 402: "failed canceled expired", 202: "open pending authorized"},
}
ENDINGS = [
    (name, status, response)
    for name, responses in STATUSES.items()
    for response, statuses in responses.items()
    for status in statuses.split()
]


@pytest.mark.parametrize("faults", [[], ["lost answer"]], ids=["answered", "looked up"])
@pytest.mark.parametrize(("name", "status", "response"), ENDINGS)
def test_each_status_of_a_processor_books_reopens_or_keeps_the_order(
    pay, processor, operations, name, status, response, faults
):
    paid, failed = read_table()[name]
    operations.find_payment.__globals__.update(PAID=paid, FAILED=failed)
    processor.paid, processor.failed, processor.faults = status, None, [*faults]  # The status comes in a 201.
    assert pay() == (503 if faults else response)
    recover_operations()
    assert (pay(), read_status()) == (response, {201: "paid", 402: "open", 202: "paying"}[response])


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
    answer = Happened({"id": "pay_7", "status": "failed" if declined else "paid"}, declined)
    decisions.answer_by_person("default", in_review, lambda: None, attempt, answer)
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


def test_a_pending_payment_keeps_other_cards_out_until_the_job_books_it(pay, processor, jobs):
    assert pay("slow") == 202
    jobs.settle_payments()
    assert (pay(key="second"), booked()) == (409, [])
    processor.payments[0]["status"] = "paid"
    jobs.settle_payments()
    assert (len(processor.payments), booked()) == (1, ["pay_0"])


@pytest.fixture
def reopened(pay, processor, jobs):
    """The order as a slow webhook has read it, before the job found that its pending payment had failed."""
    assert pay("slow") == 202
    order = Order.objects.get()
    processor.payments[0]["status"] = "failed"
    jobs.settle_payments()
    return order


def test_another_card_pays_after_the_job_has_found_a_pending_payment_failed(pay, reopened):
    assert (pay(key="second"), booked()) == (201, ["pay_1"])


def test_an_earlier_failed_payment_does_not_reopen_the_order_under_a_later_attempt(pay, processor, jobs, reopened):
    processor.faults = ["lost answer"]
    assert pay(key="second") == 503
    jobs.settle_payments()
    jobs.settle_payment(reopened)
    assert (pay(key="third"), len(processor.list_charges())) == (409, 1)


def test_a_late_webhook_does_not_book_a_refunded_order_again(pay, processor, jobs):
    assert pay("slow") == 202
    order = Order.objects.get()
    processor.payments[0]["status"] = "paid"
    Order.objects.update(status="refunded")
    jobs.settle_payment(order)
    assert read_status() == "refunded"


@pytest.mark.parametrize("token", ["good", "slow", "declined"])
@pytest.mark.parametrize(
    "change",
    [{"status": "canceled"}, {"status": "paid", "charge": "cash"}, {"attempt": "later", "charge": "pay_9"}],
    ids=["canceled", "paid by hand", "a later attempt"],
)
def test_the_sweeper_keeps_a_change_by_staff_and_logs_a_payment_that_can_move_money(
    pay, processor, caplog, token, change
):
    processor.faults = ["lost answer"]
    assert pay(token) == 503
    Order.objects.update(**change)
    changed = Order.objects.values().get()
    recover_operations()
    assert Order.objects.values().get() == changed
    assert ("was changed during its payment pay_0" in caplog.text) == (token != "declined")


@pytest.mark.parametrize(("token", "status"), [("good", "paid"), ("slow", "paying")])
def test_an_order_that_was_reopened_during_its_payment_is_logged_and_not_paid_again(
    pay, processor, jobs, caplog, token, status
):
    stale = Order.objects.get()
    processor.faults = ["lost answer"]
    assert pay(token) == 503
    stale.save()
    recover_operations()
    assert (read_status(), pay(key="second")) == (status, 409)
    processor.payments[0]["status"] = "paid"
    jobs.settle_payments()
    assert (booked(), caplog.text.count("was changed during its payment")) == (["pay_0"], 1)


def test_a_payment_that_the_job_cannot_read_is_logged_and_does_not_stop_it(pay, processor, jobs, caplog):
    for charge in ("unknown", "lost"):
        Order.objects.create(owner=User.objects.get(), amount=1, status="paying", charge=charge)
    assert pay("slow") == 202
    processor.payments[0]["status"] = "paid"
    jobs.settle_payments()
    assert (booked(), caplog.text.count("was not settled")) == (["pay_0"], 2)


def test_the_query_for_staff_lists_an_order_that_has_been_paying_for_an_hour_or_has_no_time(pay):
    find = run_recipe("processors.md", "# shop/reports.py", __package__="shop").find_unsettled_orders
    assert not find(timedelta(0))
    assert (pay("slow"), find().count()) == (202, 0)
    for attempted_at in (timezone.now() - timedelta(minutes=61), None):
        Order.objects.update(attempted_at=attempted_at)
        assert find().count() == 1
    Order.objects.update(status="paid")
    assert not find()


def test_the_cart_changes_after_a_decline_but_not_under_a_payment(pay, processor, monkeypatch):
    monkeypatch.setattr(models, "Line", Mock(), raising=False)
    add_to_cart = run_recipe("processors.md", "# shop/carts.py", __package__="shop").add_to_cart
    order, tea = Order.objects.get().pk, SimpleNamespace(price=300)
    assert (pay("declined"), add_to_cart(order, tea)) == (402, True)
    assert (pay("slow", key="second"), add_to_cart(order, tea)) == (202, False)
    assert (processor.payments[1]["amount"], Order.objects.get().amount) == (800, 800)
    models.Line.objects.create.assert_called_once()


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
