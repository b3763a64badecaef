"""The view, operation and resolver of the guide for any processor, as printed, against one that loses answers."""

from __future__ import annotations

import json
import sys
import time
from datetime import timedelta
from types import SimpleNamespace
from uuid import uuid4

import httpx
import pytest
from django.contrib.auth.models import Group, User
from rest_framework.test import APIRequestFactory, force_authenticate

from django_idempotency.models import IdempotencyKey
from django_idempotency.testing import recover_operations
from django_idempotency.testing.operations import let_time_pass as age_calls
from tests.support.card_payments import let_time_pass, sweep
from tests.support.recipes import run_recipe

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed", "no_operations")]


class Processor:
    """Each request to pay meets the next of ``faults``: "lost request", "lost answer", or an HTTP status."""

    def __init__(self):
        self.payments, self.by_key, self.faults, self.keys_sent = [], {}, [], []
        self.verdict, self.decline_status = "paid", 402
        self.search_lags = self.search_is_down = False

    def __call__(self, request):
        assert request.headers["Authorization"] == "secret"
        if request.method == "GET":
            return self.search(request.url.params["reference"])
        key = request.headers["Idempotency-Key"]
        self.keys_sent.append(key)
        fault = self.faults.pop(0) if self.faults else None
        if fault == "lost request":
            raise httpx.ReadTimeout("no answer")
        if isinstance(fault, int):
            return httpx.Response(fault, json={})
        if key not in self.by_key:
            self.by_key[key] = {
                **json.loads(request.content),
                "id": f"pay_{len(self.payments)}",
                "status": self.verdict,
                "created": time.time(),
            }
            self.payments.append(self.by_key[key])
        if fault == "lost answer":
            raise httpx.ReadTimeout("no answer")
        payment = self.by_key[key]
        return httpx.Response(self.decline_status if payment["status"] == "failed" else 201, json=payment)

    def search(self, reference):
        if self.search_is_down:
            return httpx.Response(500, json=[])
        found = [payment for payment in self.payments if payment["reference"] == reference]
        return httpx.Response(200, json=[] if self.search_lags else found)


def create_payment(*, owner_id, amount, charge):
    """Write a row that a rollback removes. Its name is not unique, so that a second booking would show."""
    return Group.objects.create(name=f"{charge} {uuid4()}")


def booked():
    return [name.split()[0] for name in Group.objects.values_list("name", flat=True)]


@pytest.fixture
def processor():
    return Processor()


@pytest.fixture
def pay(committed, no_operations, processor, settings, monkeypatch):
    """Send the same request under the same key each time, and return its status."""
    settings.PROCESSOR_URL, settings.PROCESSOR_KEY = "http://processor.invalid", "secret"
    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", lambda _, request: processor(request))
    payment = SimpleNamespace(objects=SimpleNamespace(create=create_payment))
    monkeypatch.setitem(sys.modules, "shop.models", SimpleNamespace(Payment=payment))
    operations = run_recipe("processors.md", "# shop/operations.py", __package__="shop")
    monkeypatch.setitem(sys.modules, "shop.operations", operations)
    view = run_recipe("processors.md", "# shop/views.py", __package__="shop").payments
    user = User.objects.create(username="ann")

    def pay():
        body = {"amount": 500, "token": "tok_1"}
        request = APIRequestFactory().post("/", body, format="json", headers={"Idempotency-Key": "order-1"})
        force_authenticate(request, user)
        return view(request).status_code

    with operations.client:
        yield pay


def test_a_payment_and_its_retry_send_one_request_to_the_processor(pay, processor):
    assert [pay(), pay()] == [201, 201]
    assert (len(processor.keys_sent), booked()) == (1, ["pay_0"])


@pytest.mark.parametrize("status", [402, 200])
def test_a_failed_payment_is_declined_whatever_status_the_processor_gives_it(pay, processor, status):
    processor.verdict, processor.decline_status = "failed", status
    assert [pay(), pay()] == [402, 402]
    assert (len(processor.keys_sent), booked()) == (1, [])


@pytest.mark.parametrize("by_sweeper", [False, True])
@pytest.mark.parametrize("fault", ["lost answer", "lost request", 500])
@pytest.mark.parametrize(("verdict", "status", "bookings"), [("paid", 201, ["pay_0"]), ("failed", 402, [])])
def test_a_call_without_an_answer_ends_in_one_payment(pay, processor, by_sweeper, fault, verdict, status, bookings):
    processor.faults, processor.verdict = [fault], verdict
    assert [pay(), pay()] == [503, 409]
    let_time_pass()
    if by_sweeper:
        assert sweep() == ["finished"]
    assert pay() == status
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
    processor.verdict = "pending"
    assert pay() == 503
    let_time_pass()
    assert (sweep(), booked()) == (["postponed"], [])
    processor.payments[0]["status"] = "paid"
    let_time_pass()
    assert (sweep(), pay(), booked()) == (["finished"], 201, ["pay_0"])


def test_a_payment_of_an_expired_key_is_not_taken_for_that_of_its_reuse(pay, processor):
    assert pay() == 201
    IdempotencyKey.objects.all().delete()
    processor.by_key.clear()
    processor.payments[0]["created"] -= 2 * 86_400
    processor.faults = ["lost request"]
    assert pay() == 503
    let_time_pass()
    assert (pay(), sorted(booked())) == (201, ["pay_0", "pay_1"])


def test_a_search_that_fails_does_not_count_as_no_payment(pay, processor):
    processor.faults, processor.search_is_down = ["lost answer"], True
    assert pay() == 503
    let_time_pass()
    assert (sweep(), len(processor.keys_sent)) == (["postponed"], 1)


def test_a_payment_is_still_found_after_the_processor_has_forgotten_its_key(pay, processor):
    processor.faults = ["lost answer"]
    assert pay() == 503
    processor.by_key.clear()
    (answer,) = recover_operations(after=timedelta(hours=2))
    assert (answer.status, len(processor.payments), booked()) == (201, 1, ["pay_0"])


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
