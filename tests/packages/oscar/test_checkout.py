"""example_project/oscar_checkout in a real Oscar shop: each charge has its order, and no basket has two."""

from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from django.utils import timezone
from oscar.apps.basket.models import Basket
from stripe import StripeClient

from django_idempotency.models import StagedTask
from django_idempotency.outbox import stage
from example_project.oscar_checkout import tasks, views
from example_project.oscar_checkout.account import intents
from example_project.oscar_checkout.reports import find_unpaid_orders
from tests.packages.extras.payments.stripe_stand_in import error
from tests.support.processes.localstripe import serve_localstripe

from .shop import PREVIEW, WrongCharges, list_errors, run_in_fork, work

VIEW = "oscar.apps.checkout.views.PaymentDetailsView"
AUTHORIZE = "stripe.PaymentIntentService.create"
PLACE_ORDER = f"{VIEW}.place_order"
SEND_MAIL = f"{VIEW}.send_order_placed_email"
STEPS_OF_THE_REQUEST = [
    f"{VIEW}.freeze_basket",
    AUTHORIZE,
    "example_project.oscar_checkout.views.stage",
    PLACE_ORDER,
    "oscar.apps.basket.models.Basket.submit",
    SEND_MAIL,
]
STEPS_OF_THE_TASK = [
    "stripe.PaymentIntentService.retrieve",
    "stripe.PaymentIntentService.capture",
    "oscar.apps.payment.models.Source.debit",
]
AFTER_THE_COMMIT = [
    "before_hooks",
    "after_sent",
    "after example_project.oscar_checkout.views.PaymentDetailsView.submit",
]
OUTAGE = error(503, type="api_error")


def around(steps):
    return [f"{moment} {step}" for step in steps for moment in ("before", "after")]


def list_unpaid(visit, age=timedelta(0)):
    return list(find_unpaid_orders(age).filter(user=visit.user))


# What happens to a customer, who ends with one paid order


def pay(visit):
    assert visit.press().headers["Location"] == "/checkout/thank-you/"


def click_twice(visit):
    visit.press_at_once("card", "card")


def pay_in_two_tabs_with_one_decline(visit):
    visit.press_at_once("declined", "card")


def pay_again_in_an_old_tab(visit):
    pay(visit)
    assert visit.press().headers["Location"] == "/basket/"


def lose_an_answer_that_the_sdk_asks_for_again(visit):
    visit.stripe.faults["payment_intent"] = ["lost answer"]
    pay(visit)


def lose_every_answer(visit):
    visit.stripe.faults["payment_intent"] = ["lost answer"] * 3
    assert b"A problem occurred" in visit.press().content
    pay(visit)


def get_declined(visit):
    assert b"Declined." in visit.press("declined").content
    pay(visit)


def fail_to_place_the_order(visit):
    with patch(PLACE_ORDER, side_effect=RuntimeError):
        assert b"A problem occurred" in visit.press().content
    pay(visit)


def kill_the_request(visit, kill):
    visit.press(kill=kill)
    visit.settle()
    visit.check_charges()  # The customer may never come back.
    visit.press()


@pytest.mark.parametrize(
    "play",
    [
        pay,
        click_twice,
        pay_in_two_tabs_with_one_decline,
        pay_again_in_an_old_tab,
        lose_an_answer_that_the_sdk_asks_for_again,
        lose_every_answer,
        get_declined,
        fail_to_place_the_order,
    ],
)
def test_a_basket_is_paid_once(visit, play):
    play(visit)
    visit.check_paid_once()


@pytest.mark.parametrize("kill", around(STEPS_OF_THE_REQUEST) + AFTER_THE_COMMIT)
def test_a_basket_is_paid_once_if_its_request_is_killed(visit, kill):
    kill_the_request(visit, kill)
    visit.check_paid_once()


@pytest.mark.parametrize("kill", ["before_claim", *around(STEPS_OF_THE_TASK), "after_commit"])
def test_the_sweeper_sends_a_capture_again_whose_worker_was_killed(enter, kill):
    visit = enter()
    pay(visit)
    visit.run_tasks(kill)
    assert StagedTask.objects.exists()
    visit.check_paid_once()
    assert visit.stripe.posts.count("capture") == 1


@pytest.mark.parametrize("fault", ["lost request", "lost answer"])
def test_a_capture_without_an_answer_is_booked_once(enter, fault):
    visit = enter()
    visit.stripe.faults["capture"] = [fault] * 3
    pay(visit)
    visit.check_paid_once()


# A wallet's return view, which inherits `submit`


@pytest.mark.parametrize("play", [pay, click_twice])
def test_a_frozen_basket_is_paid_once(visit, play):
    visit.leave_for_a_wallet()
    play(visit)
    assert visit.press().headers["Location"] == "/accounts/orders/"
    visit.check_paid_once()
    assert visit.stripe.posts == ["payment_intent", "capture"]


def test_a_customer_gets_a_frozen_basket_back_after_a_decline(visit):
    visit.leave_for_a_wallet()
    assert b"Declined." in visit.press("declined").content
    visit.page = PREVIEW
    pay(visit)
    visit.check_paid_once()


# What staff do before the debit is booked


def test_the_hold_of_a_canceled_order_is_released(enter, caplog):
    visit = enter()
    pay(visit)
    visit.orders.get().set_status("Cancelled")
    work()
    assert visit.stripe.posts == ["payment_intent", "cancel"]
    assert visit.orders.get().sources.get().amount_debited == 0
    assert not StagedTask.objects.exists()
    assert list_errors(caplog) == []


def test_a_canceled_hold_is_read_only_once_and_logged(enter, monkeypatch, caplog):
    monkeypatch.setattr(tasks.capture, "give_up_after", timedelta(minutes=1))
    visit = enter()
    pay(visit)
    visit.stripe.create_cancel(*visit.list_intents("requires_capture"))
    with patch.object(intents, "retrieve", wraps=intents.retrieve) as retrieve:
        work()
    assert retrieve.call_count == 1
    assert list_errors(caplog) == [f"Order {visit.orders.get().number} is not paid, and its hold is canceled."]
    assert not StagedTask.objects.exists()


# Against localstripe


@pytest.fixture(scope="module")
def localstripe():
    with serve_localstripe() as url:
        yield StripeClient("sk_test_none", base_addresses={"api": url}).v1


@pytest.fixture
def make_token(localstripe, monkeypatch):
    """Send the app's calls to localstripe. Return a function that turns a test card's number into a token."""

    def create(params):
        """localstripe knows neither confirmation tokens nor automatic payment methods."""
        params["payment_method"] = params.pop("confirmation_token")
        del params["automatic_payment_methods"]
        return localstripe.payment_intents.create(params)

    def make(number):
        card = {"number": number, "exp_month": 12, "exp_year": timezone.now().year + 1, "cvc": "123"}
        return localstripe.payment_methods.create({"type": "card", "card": card}).id

    monkeypatch.setattr(views, "intents", SimpleNamespace(create=create))
    monkeypatch.setattr(tasks, "intents", localstripe.payment_intents)
    return make


@pytest.mark.parametrize(
    ("order_status", "kill", "intent_status"),
    [
        ("Pending", "", "succeeded"),
        ("Pending", "after stripe.PaymentIntentService.capture", "succeeded"),
        ("Cancelled", "", "canceled"),
    ],
)
def test_a_hold_at_localstripe_is_captured_or_released(
    enter, localstripe, make_token, order_status, kill, intent_status
):
    visit = enter()
    visit.press(make_token("4242424242424242"))
    source = visit.orders.get().sources.get()
    hold = localstripe.payment_intents.retrieve(source.reference)
    assert (hold.status, hold.amount, source.amount_debited) == ("requires_capture", visit.amount, 0)

    visit.orders.update(status=order_status)
    visit.run_tasks(kill)
    visit.settle()
    assert localstripe.payment_intents.retrieve(source.reference).status == intent_status
    kind = "Debit" if order_status == "Pending" else "Release"
    assert list(source.transactions.values_list("txn_type", "amount")) == [(kind, visit.price)]
    assert not StagedTask.objects.exists()


@pytest.mark.parametrize(
    ("number", "message"), [("4000000000000341", b"card was declined"), ("4000002760003184", b"needs a confirmation")]
)
def test_a_card_that_localstripe_does_not_authorize_leaves_no_order(enter, make_token, number, message):
    visit = enter()
    assert message in visit.press(make_token(number)).content
    assert not visit.orders.exists()
    assert not StagedTask.objects.exists()


# The first plays on the plain hook


@pytest.mark.parametrize("play", [pay, get_declined])
def test_the_plain_hook_works_in_euros_without_a_fault(shop, enter, play):
    visit = enter(urls=shop.plain)
    play(visit)
    visit.check_paid_once()


@pytest.mark.parametrize(
    ("currency", "play"),
    [("EUR", click_twice), ("EUR", lose_every_answer), ("EUR", fail_to_place_the_order), ("JPY", pay)],
)
def test_the_plain_hook_charges_wrongly(shop, enter, currency, play):
    visit = enter(currency, urls=shop.plain)
    play(visit)
    with pytest.raises(WrongCharges):
        visit.check_paid_once()


@pytest.mark.parametrize(("kill", "is_atomic"), [(f"after {AUTHORIZE}", False), (f"after {SEND_MAIL}", True)])
def test_the_plain_hook_leaves_a_charge_without_an_order_if_it_is_killed(shop, enter, kill, is_atomic):
    with pytest.raises(WrongCharges):
        kill_the_request(enter(urls=shop.plain, is_atomic=is_atomic), kill)


# Limits


def test_a_second_click_places_no_second_hold_and_ends_on_the_list_of_orders(enter):
    visit = enter()
    pages = {response.headers["Location"] for response in visit.press_at_once("card", "card")}
    assert pages == {"/checkout/thank-you/", "/accounts/orders/"}
    assert visit.stripe.posts == ["payment_intent"]


@pytest.mark.parametrize(("currency", "token"), [("EUR", "3ds"), ("EUR", "app"), ("EUR", "sepa"), ("CHF", "card")])
def test_a_payment_that_the_hook_cannot_take_leaves_no_order_and_no_hold(enter, currency, token):
    visit = enter(currency)
    assert visit.press(token).status_code == 200
    assert not visit.orders.exists()
    assert {intent["status"] for intent in visit.stripe.all("payment_intent")} <= {"requires_action"}
    assert not StagedTask.objects.exists()


def test_a_fraction_of_a_yen_is_not_dropped_in_silence(enter):
    visit = enter("JPY")
    visit.basket.lines.get().product.stockrecords.update(price="2000.50")
    visit.shown = "2000.50 JPY"
    assert b"A problem occurred" in visit.press().content
    assert visit.stripe.posts == []


def test_a_page_with_the_default_capture_method_gets_an_error_and_no_order(enter, monkeypatch):
    visit = enter()
    monkeypatch.setattr(visit.stripe, "capture_method_of_the_page", "automatic")
    assert b"A problem occurred" in visit.press().content
    assert not visit.orders.exists()


def test_an_item_that_is_added_while_stripe_is_asked_vanishes(enter):
    visit = enter()
    product = visit.make_product()
    visit.press_during(lambda: visit.browser.post(f"/basket/add/{product.pk}/", {"quantity": 1}))
    visit.check_paid_once()
    assert not visit.orders.filter(lines__product=product).exists()
    assert [basket.status for basket in Basket.objects.filter(lines__product=product)] == [Basket.SUBMITTED]


def test_a_mail_that_fails_leaves_a_hold_and_no_order(visit):
    with patch(SEND_MAIL, side_effect=OSError):
        visit.press()
    visit.settle()
    assert not visit.orders.exists()
    assert len(visit.list_intents("requires_capture")) == 1


@pytest.mark.parametrize("has_moved", [False, True])
def test_staff_find_an_order_whose_capture_was_given_up_and_can_send_it_again(enter, monkeypatch, has_moved):
    monkeypatch.setattr(tasks.capture, "give_up_after", timedelta(minutes=1))
    visit = enter()
    pay(visit)
    visit.stripe.faults["capture"] = [OUTAGE] * 100
    visit.settle()
    assert StagedTask.objects.get().last_error == "MaxRetriesExceededError"
    assert list_unpaid(visit, timedelta(hours=1)) == []
    [order] = list_unpaid(visit)

    visit.stripe.faults.clear()
    reference = order.sources.get().reference
    if has_moved:
        visit.stripe.create_capture({"id": reference})
    run_in_fork(lambda: stage(tasks.recheck, reference) and None)
    StagedTask.objects.exclude(last_error="").delete()
    visit.check_paid_once()
    assert list_unpaid(visit) == []


def test_staff_find_an_order_whose_hold_was_canceled_until_they_cancel_it(enter, monkeypatch):
    monkeypatch.setattr(tasks.capture, "give_up_after", timedelta(minutes=1))
    visit = enter()
    pay(visit)
    visit.stripe.create_cancel(*visit.list_intents("requires_capture"))
    visit.settle()
    visit.check_charges()
    [order] = list_unpaid(visit)
    order.set_status("Cancelled")
    assert list_unpaid(visit) == []
