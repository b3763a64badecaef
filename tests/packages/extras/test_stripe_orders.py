"""An order of the example's marketplace, when its customer reloads, opens a second tab or leaves."""

from datetime import timedelta
from uuid import uuid4

import pytest

from django_idempotency.operations import Happened
from django_idempotency.recovery import answer_call
from django_idempotency.testing import recover_operations
from example_project.marketplace.models import Order
from tests.support.payments.card_payments import record

from .stripe_stand_in import error

pytestmark = pytest.mark.full


@pytest.fixture
def pay(shop):
    """Pay the one order under a new key, and return the status."""
    shop.webhook_url = "/marketplace/events/"
    url = f"/marketplace/orders/{Order.objects.create(owner=shop.user, amount=1000).pk}/pay/"

    def pay(token):
        headers = {"Idempotency-Key": str(uuid4())}
        return shop.browser.post(url, {"token": token}, "application/json", headers=headers).status_code

    return pay


def read_state(shop):
    return Order.objects.get().status, [intent["status"] for intent in shop.stripe.all("payment_intent")]


def test_a_reload_after_a_lost_answer_of_stripe_gets_409(shop, pay):
    shop.stripe.faults["payment_intent"] = ["lost answer"]
    assert [pay("card"), pay("card")] == [503, 409]
    recover_operations()
    assert read_state(shop) == ("paid", ["succeeded"])


def test_a_second_tab_cancels_the_3_d_secure_of_the_first_whose_late_event_frees_nothing(shop, pay):
    assert [pay("3ds"), pay("3ds")] == [202, 202]
    shop.deliver()
    assert read_state(shop) == ("paying", ["canceled", "requires_action"])


def test_a_second_tab_gets_409_if_the_first_has_passed_3_d_secure_before_its_event_arrives(shop, pay):
    pay("3ds")
    shop.stripe.advance(*shop.stripe.all("payment_intent"), "succeeded")
    assert (pay("card"), read_state(shop)) == (409, ("paid", ["succeeded"]))


@pytest.mark.parametrize("token", ["3ds", "sepa"])
def test_an_intent_that_has_failed_is_canceled_before_another_card_pays(shop, pay, token):
    pay(token)
    shop.stripe.advance(*shop.stripe.all("payment_intent"), "payment_failed")
    shop.deliver()
    assert (pay("card"), read_state(shop)) == (201, ("paid", ["canceled", "succeeded"]))


def test_no_card_is_charged_while_a_debit_is_pending(shop, pay):
    assert ([pay("sepa"), pay("card")], read_state(shop)) == ([202, 409], ("paying", ["processing"]))


@pytest.mark.parametrize("fault", [error(429), "lost request", "lost answer"], ids=str)
def test_no_card_is_charged_until_stripe_has_confirmed_the_cancellation(shop, pay, fault):
    pay("3ds")
    shop.stripe.faults["cancel"] = [fault]
    assert [pay("card"), pay("card")] == [409, 201]
    assert read_state(shop) == ("paid", ["canceled", "succeeded"])


@pytest.mark.parametrize("result", [None, {}], ids=str)
def test_a_person_who_decides_that_the_call_failed_reopens_the_order_without_details(shop, pay, result):
    shop.stripe.faults["payment_intent"] = ["lost request"]
    assert pay("card") == 503
    answer_call(record().steps[-1]["key"], Happened(result, declined=True))
    assert read_state(shop) == ("open", [])


def test_a_charge_that_is_given_up_reopens_the_order(shop, pay):
    shop.stripe.faults["payment_intent"] = [error(401)]
    assert pay("card") == 503
    recover_operations(after=timedelta(minutes=6))
    assert (pay("card"), read_state(shop)) == (201, ("paid", ["succeeded"]))
