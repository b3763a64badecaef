"""Old copies of Oscar's rows, staff, and old tabs, each also on another connection in the middle of a payment."""

from datetime import timedelta
from functools import partial

import pytest
from django.contrib.messages import ERROR
from django.test import Client
from oscar.apps.basket.models import Basket
from oscar.apps.order.exceptions import InvalidPaymentEvent
from oscar.apps.order.models import Order, ShippingEventType
from oscar.apps.payment.models import Source, SourceType

from django_idempotency.models import StagedTask
from django_idempotency.outbox import stage
from example_project.oscar_checkout import tasks, views
from example_project.oscar_checkout.account import intents
from example_project.oscar_checkout.admin import SourceAdmin
from example_project.oscar_checkout.payments import is_paid
from example_project.oscar_checkout.reports import find_unpaid_orders
from tests.packages.extras.payments.stripe_stand_in import error

from .shop import (
    PREVIEW,
    add_debit_in_the_admin,
    add_event_in_the_dashboard,
    add_source_in_the_admin,
    list_errors,
    run_beside,
    send_as_staff,
    work,
)

MOMENTS = {"before Stripe captures": (intents, "capture"), "while the debit is booked": (Source, "_create_transaction")}
BOOKINGS = [add_event_in_the_dashboard, add_source_in_the_admin, add_debit_in_the_admin]


@pytest.fixture
def order(visit):
    """It has a hold, and its capture waits for a worker."""
    visit.post("card")
    return visit.orders.get()


def check_out_again(visit):
    visit.browser.get("/checkout/shipping-method/")
    visit.post("card")
    visit.check_paid_once()
    assert visit.stripe.posts == ["payment_intent", "capture"]


# Old copies


@pytest.mark.parametrize("has_new_basket", [False, True])
@pytest.mark.parametrize("is_race", [False, True])
def test_an_old_copy_of_a_basket_does_not_let_it_be_paid_again(visit, is_race, has_new_basket):
    if is_race:
        visit.press_during(visit.basket.save)
    else:
        visit.post("card")
    if has_new_basket:  # Oscar merges the open baskets of a customer.
        Basket.objects.create(owner=visit.user)
    if not is_race:
        visit.basket.save()
    assert Basket.objects.get(pk=visit.basket.pk).status == Basket.SUBMITTED
    check_out_again(visit)


@pytest.mark.parametrize("has_new_basket", [False, True])
def test_a_basket_that_is_reopened_without_signals_is_not_paid_again(visit, has_new_basket):
    visit.post("card")
    if has_new_basket:
        Basket.objects.create(owner=visit.user)
    Basket.objects.filter(pk=visit.basket.pk).update(status=Basket.OPEN)
    check_out_again(visit)


def test_a_guest_who_gets_an_account_while_stripe_is_asked_does_not_get_the_items_again(enter):
    visit = enter()
    visit.basket.flush()
    product = visit.make_product()
    account, visit.browser = visit.browser, Client()
    visit.browser.post(f"/basket/add/{product.pk}/", {"quantity": 1})
    session = visit.browser.session
    session["checkout_data"] = {"guest": {"email": "guest@example.com"}}
    session.save()
    visit.browser.cookies["sessionid"] = session.session_key
    visit.browser.get("/checkout/shipping-method/")
    account.cookies["oscar_open_basket"] = visit.browser.cookies["oscar_open_basket"].value

    visit.press_during(lambda: account.get("/checkout/shipping-method/"))
    visit.browser = account
    assert visit.press().headers["Location"] == "/basket/"
    assert Order.objects.filter(lines__product=product).count() == 1


def test_a_guest_who_logs_in_keeps_the_items_that_are_not_ordered(enter):
    visit, guest = enter(), Client()
    guest.post(f"/basket/add/{visit.make_product().pk}/", {"quantity": 1})
    guest.force_login(visit.user)
    guest.get("/checkout/shipping-method/")
    assert visit.basket.lines.count() == 2


def test_an_old_copy_of_a_canceled_order_does_not_get_it_captured(visit, order):
    def cancel_and_overwrite():
        visit.orders.get().set_status("Cancelled")
        order.save()

    run_beside(cancel_and_overwrite, intents, "retrieve", work)
    assert visit.stripe.posts == ["payment_intent", "cancel"]


@pytest.mark.parametrize("moment", [*MOMENTS, "afterwards"])
def test_old_copies_of_an_order_and_its_source_leave_it_paid(visit, order, moment):
    source = order.sources.get()

    def save():
        order.save()
        source.save()

    if moment in MOMENTS:
        run_beside(save, *MOMENTS[moment], work)
    else:
        work()
        save()
    visit.check_paid_once()


def test_refunds_of_two_old_copies_of_a_source_add_up(visit, order):
    first, second = order.sources.get(), order.sources.get()
    work()
    first.refund(3)
    second.refund(4)
    assert order.sources.values_list("amount_debited", "amount_refunded").get() == (visit.price, 7)


# Staff


@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize("book", BOOKINGS)
def test_staff_cannot_book_a_payment_during_the_capture(visit, order, book, moment):
    message = run_beside(partial(book, order), *MOMENTS[moment], work)
    assert message.level == ERROR
    assert "paid by card" in message.message
    visit.check_paid_once()
    assert order.payment_events.count() == 1


def test_staff_cannot_mark_the_source_of_a_hold_as_debited(visit, order):
    source = order.sources.get()
    fields = {"order": order.pk, "source_type": source.source_type_id, "currency": visit.currency}
    amounts = {"amount_allocated": visit.price, "amount_debited": visit.price, "amount_refunded": 0}
    send_as_staff(f"/admin/payment/source/{source.pk}/change/", label="Called the customer", **fields, **amounts)
    assert order.sources.values_list("label", "amount_debited").get() == ("Called the customer", 0)


@pytest.mark.parametrize("names_the_hold", [False, True])
def test_a_debit_of_a_hold_outside_a_transaction_leaves_the_order_unpaid(visit, order, names_the_hold):
    source = order.sources.get()
    with pytest.raises(InvalidPaymentEvent):
        source.debit(reference=source.reference if names_the_hold else "")
    assert not is_paid(order)
    with pytest.raises(InvalidPaymentEvent):
        source.save()  # This copy still has the amount that was refused.
    assert order in find_unpaid_orders(timedelta(0))
    work()
    visit.check_paid_once()


def test_a_second_debit_of_a_captured_card_changes_no_total(visit, order):
    work()
    with pytest.raises(InvalidPaymentEvent):
        order.sources.get().debit(visit.price)
    assert order.sources.get().amount_debited == visit.price


def test_staff_can_book_a_transfer_once_the_hold_is_released(visit, order):
    visit.stripe.create_cancel(*visit.list_intents("requires_capture"))
    assert add_source_in_the_admin(order).level == ERROR
    stage(tasks.recheck, order.sources.get().reference)
    work()
    assert order in find_unpaid_orders(timedelta(0))
    assert add_source_in_the_admin(order).level != ERROR
    assert add_event_in_the_dashboard(order).level != ERROR
    assert order not in find_unpaid_orders(timedelta(0))


def test_two_people_who_book_a_transfer_at_once_book_one(visit, order):
    visit.stripe.create_cancel(*visit.list_intents("requires_capture"))
    work()
    book = partial(add_source_in_the_admin, order)
    assert run_beside(book, SourceAdmin, "log_addition", book).level == ERROR
    assert order.sources.count() == 2


def test_a_person_is_told_of_a_second_payment_that_got_past_the_receivers(visit, order, caplog):
    kind, _ = SourceType.objects.get_or_create(name="Transfer")
    Source.objects.bulk_create([Source(order=order, source_type=kind, amount_debited=visit.price)])
    work()
    card = order.sources.first()
    assert card.amount_debited == visit.price
    assert list_errors(caplog) == [f"Order {order.number} was also paid in another way. Refund {card.reference}."]


def test_staff_can_book_a_refund_and_then_another_payment(visit, order):
    work()
    assert add_event_in_the_dashboard(order, "Refunded").level != ERROR
    assert add_source_in_the_admin(order).level == ERROR
    order.sources.get().refund(visit.price)
    assert add_source_in_the_admin(order).level != ERROR


def test_staff_can_ship_an_order_only_once_it_is_paid(order):
    kind, _ = ShippingEventType.objects.get_or_create(name="Shipped")
    line = order.lines.get().pk
    fields = {"line_action": "create_shipping_event", "selected_line": line, f"selected_line_qty_{line}": 1}
    ship = partial(send_as_staff, f"/dashboard/orders/{order.number}/", shipping_event_type=kind.code, reference="")
    assert "is not paid" in ship(**fields).message
    work()
    ship(**fields)
    assert order.shipping_events.count() == 1


@pytest.mark.parametrize("moment", MOMENTS)
def test_a_person_is_told_if_staff_cancel_an_order_during_its_capture(visit, order, caplog, moment):
    run_beside(partial(order.set_status, "Cancelled"), *MOMENTS[moment], work)
    work()  # The cancellation may have waited for the capture, and staged its task only then.
    visit.check_paid_once()
    reference = order.sources.get().reference
    assert set(list_errors(caplog)) == {f"Order {order.number} is canceled, but was charged. Refund {reference}."}


def test_canceling_an_order_releases_the_hold_of_a_capture_that_was_given_up(visit, order, monkeypatch):
    monkeypatch.setattr(tasks.capture, "give_up_after", timedelta(minutes=1))
    visit.stripe.faults["capture"] = [error(503, type="api_error")] * 100
    work()
    assert StagedTask.objects.get().last_error == "MaxRetriesExceededError"
    order.set_status("Cancelled")
    work()
    assert len(visit.list_intents("canceled")) == 1


@pytest.mark.parametrize("moment", MOMENTS)
def test_a_recheck_beside_the_capture_books_one_debit(visit, order, moment):
    run_beside(partial(tasks.recheck.run, order.sources.get().reference, order.number), *MOMENTS[moment], work)
    visit.check_paid_once()


# Old tabs


def add_an_item(visit):
    visit.browser.post(f"/basket/add/{visit.make_product().pk}/", {"quantity": 1})


def test_an_old_tab_does_not_pay_a_new_total(visit):
    assert visit.browser.get(PREVIEW).context["amount"] == visit.shown
    add_an_item(visit)
    assert visit.press().status_code == 409
    assert visit.stripe.posts == []

    visit.shown = visit.browser.get(PREVIEW).context["amount"]
    visit.price, visit.amount = 2 * visit.price, 2 * visit.amount
    visit.press()
    visit.check_paid_once()


def test_a_page_that_sends_no_total_pays_nothing(visit):
    assert visit.browser.post(PREVIEW, {"action": "place_order", "token": "card"}).status_code == 409
    assert visit.stripe.posts == []


def test_an_item_that_is_added_after_the_total_was_compared_is_neither_charged_nor_ordered(visit):
    run_beside(partial(add_an_item, visit), views.PaymentDetailsView, "submit", partial(visit.post, "card"))
    visit.check_paid_once()
    assert visit.orders.get().lines.count() == 1
