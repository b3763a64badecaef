"""The payment and the refund of form-payments.md, as printed: each happens once, whatever somebody clicks."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from threading import Event
from types import SimpleNamespace
from uuid import UUID

import pytest
from django.contrib import admin
from django.contrib.auth.models import Permission, User
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.test import Client
from django.urls import path
from django.utils import timezone

from django_idempotency.claims import claiming
from django_idempotency.core.states import ClaimVersion
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Happened
from django_idempotency.recovery import decisions
from django_idempotency.testing import recover_operations
from example_project.payments.models import Order
from tests.support.payments.card_payments import let_time_pass, record
from tests.support.sites.form_shop import Processor, run_in_shop

from .site import REPLAYED

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed", "no_operations")]


@pytest.fixture(params=[False, True], ids=["autocommit", "ATOMIC_REQUESTS"])
def processor(request, in_atomic_requests):
    in_atomic_requests(request.param)
    return Processor()


@pytest.fixture
def order(site):
    site.client("ann")
    return Order.objects.create(pk=UUID(int=1), owner=User.objects.get(), amount=42_00)


def read_status():
    return Order.objects.get().status


def click_and_disconnect(click):
    try:
        return click()
    finally:
        connections.close_all()


def on_another_connection(click):
    with ThreadPoolExecutor() as pool:
        return pool.submit(click_and_disconnect, click).result()


# --- the payment ---


@pytest.fixture
def pay(site, templates, no_operations, processor, order):
    templates["pay.html"] = "{{ form.errors }}"
    site.urlpatterns.append(path("orders/<uuid:pk>/pay/", run_in_shop("def pay(", processor).pay))

    def pay(card, *, key="first page", user="ann"):
        fields = {"card": card, "amount": 1} | ({"_idempotency_key": key} if key else {})
        return site.client(user).post(f"/orders/{order.pk}/pay/", fields)

    return pay


@pytest.mark.parametrize(("card", "status"), [("visa", "paid"), ("wrong", "open")])
def test_a_payment_form_that_is_sent_twice_asks_the_bank_once(pay, processor, order, card, status):
    first, second = pay(card), pay(card)
    assert first["Location"] == second["Location"] == f"/orders/{order.pk}/"
    assert REPLAYED in second
    assert (processor.asked, read_status()) == ([(42_00, card)], status)


@pytest.mark.parametrize("key", ["first page", "reloaded page"])
def test_a_new_token_pays_after_a_decline(pay, processor, key):
    pay("wrong")
    pay("visa", key=key)
    assert (processor.ledger, read_status()) == ([(42_00, "visa")], "paid")


def test_a_pending_payment_is_not_booked_and_keeps_another_card_out(pay, processor, order):
    assert pay("slow")["Location"] == pay("visa", key="reloaded page")["Location"] == f"/orders/{order.pk}/"
    (key,) = processor.executed
    assert (read_status(), Order.objects.get().charge) == ("paying", f"ch_{key}")


def test_a_fresh_form_asks_the_bank_again_about_a_saved_card(pay, processor):
    processor.faults = ["decline"]
    pay("saved")
    pay("saved", key="reloaded page")
    assert (processor.ledger, read_status()) == ([(42_00, "saved")], "paid")


@pytest.mark.parametrize("key", ["first page", "reloaded page"])
@pytest.mark.parametrize(("fault", "status"), [(None, 302), ("lost answer", 503)])
def test_a_new_token_does_not_charge_an_order_again(pay, processor, order, key, fault, status):
    processor.faults = [fault]
    assert pay("visa").status_code == status
    assert pay("amex", key=key)["Location"] == f"/orders/{order.pk}/"
    recover_operations()
    assert (processor.ledger, read_status()) == ([(42_00, "visa")], "paid")


def test_a_second_click_with_a_new_token_does_not_charge_while_the_bank_works(pay, processor, order):
    second = []
    processor.faults = [lambda: second.append(on_another_connection(lambda: pay("amex")))]
    assert pay("visa")["Location"] == second[0]["Location"] == f"/orders/{order.pk}/"
    assert processor.asked == [(42_00, "visa")]


def test_a_second_click_with_the_same_token_waits_for_the_payment(pay, processor, monkeypatch):
    is_waiting, has_paid, second = Event(), Event(), []

    def wait_for_payment(seconds):
        is_waiting.set()
        has_paid.wait(60)

    def click_again():
        second.append(pool.submit(click_and_disconnect, lambda: pay("visa")))
        second[0].add_done_callback(lambda _: is_waiting.set())
        is_waiting.wait(60)

    monkeypatch.setattr(claiming, "sleep", wait_for_payment)
    processor.faults = [click_again]
    with ThreadPoolExecutor() as pool:
        pay("visa")
        has_paid.set()
    assert REPLAYED in second[0].result()
    assert processor.asked == [(42_00, "visa")]


def test_reloading_the_error_page_finishes_a_payment_whose_answer_was_lost(pay, processor):
    processor.faults = ["lost answer"]
    assert pay("visa").status_code == 503
    let_time_pass()
    assert pay("visa").status_code == 302
    assert (processor.ledger, read_status()) == ([(42_00, "visa")], "paid")


def test_no_card_is_charged_without_a_token_without_a_key_or_for_a_stranger(pay, processor):
    assert b"required" in pay("").content
    assert pay("visa", key=None).status_code == 400
    assert pay("visa", user="bob").status_code == 404
    assert (processor.asked, read_status()) == ([], "open")


# --- the refund ---

REFUNDED = "was refunded."
REFUSED = "is already refunded, is being refunded, or was not paid."
DECLINED = "could not be refunded. You can try again."
UNKNOWN = "has no result yet. Check its status in a few minutes."


@pytest.fixture
def order_admin(no_operations, processor, order, monkeypatch):
    Order.objects.update(status="paid", charge="ch_1")
    monkeypatch.setattr("django.contrib.admin.sites.site", admin.AdminSite())
    run_in_shop("# shop/admin.py", processor)
    return admin.sites.site.get_model_admin(Order)


@pytest.fixture
def refund(site, order_admin):
    """Run the action on all orders, and return what the next page says of each."""
    staff = User.objects.create(username="staff", is_staff=True)
    staff.user_permissions.set(Permission.objects.filter(content_type__app_label="payments"))

    def refund():
        if not site.urlpatterns:
            site.urlpatterns.append(path("admin/", order_admin.admin_site.urls))
        client = Client()
        client.force_login(staff)
        fields = {"action": "refund", "_selected_action": list(Order.objects.values_list("pk", flat=True))}
        page = client.post("/admin/payments/order/", fields, follow=True)
        assert page.status_code == 200
        return [str(message).split(maxsplit=2)[2] for message in page.context["messages"]]

    return refund


def test_the_change_form_of_an_order_does_not_undo_a_refund_that_has_begun_meanwhile(order_admin):
    loaded = Order.objects.get()
    Order.objects.update(status="refunding")
    order_admin.save_model(None, loaded, SimpleNamespace(changed_data=["owner"]), change=True)
    assert read_status() == "refunding"


def test_a_second_click_on_refund_is_told_that_the_order_is_refunded(refund, processor):
    assert refund() + refund() == [REFUNDED, REFUSED]
    assert (processor.asked, read_status()) == (["ch_1"], "refunded")


def test_a_second_click_on_refund_is_refused_while_the_bank_works(refund, processor):
    second = []
    processor.faults = [lambda: second.extend(on_another_connection(refund))]
    assert (refund(), second) == ([REFUNDED], [REFUSED])
    assert (processor.asked, read_status()) == (["ch_1"], "refunded")


@pytest.mark.parametrize("fault", ["lost answer", "away"])
def test_the_sweeper_finishes_a_refund_without_an_answer_and_no_click_sends_another(refund, processor, fault):
    processor.faults = [fault]
    assert refund() + refund() == [UNKNOWN, REFUSED]
    assert read_status() == "refunding"
    recover_operations()
    assert (processor.ledger, read_status()) == (["ch_1"], "refunded")


def test_the_query_for_staff_finds_a_refund_by_its_own_age_and_names_its_call(refund, processor):
    Order.objects.update(attempted_at=timezone.now() - timedelta(days=30))
    processor.faults = ["lost answer"]
    assert refund() == [UNKNOWN]
    find = run_in_shop("# shop/reports.py", processor, guide="processors.md").find_unsettled_orders
    assert not find()
    assert [order.attempt for order in find(timedelta(0))] == list(processor.executed)


def test_a_declined_refund_can_be_tried_again(refund, processor):
    processor.faults = ["decline"]
    assert (refund(), read_status()) == ([DECLINED], "paid")
    assert refund() + refund() == [REFUNDED, REFUSED]
    assert processor.ledger == ["ch_1"]


def test_a_refund_that_was_given_up_can_be_tried_again(refund, processor):
    processor.faults = ["away"]
    assert refund() == [UNKNOWN]
    recover_operations(after=timedelta(minutes=6))
    assert (read_status(), refund(), processor.ledger) == ("paid", [REFUNDED], ["ch_1"])


def test_a_refund_that_succeeds_after_staff_have_changed_the_order_is_logged(refund, processor, caplog):
    processor.faults = ["away"]
    assert refund() == [UNKNOWN]
    Order.objects.update(status="refunded")
    recover_operations()
    assert (processor.ledger, caplog.text.count("was changed during its refund")) == (["ch_1"], 1)


def test_a_late_decline_of_a_refund_does_not_end_a_later_refund(refund, processor):
    processor.faults = ["away", "decline"]
    assert refund() == [UNKNOWN]
    Order.objects.update(attempt="later")
    recover_operations()
    assert (len(processor.asked), read_status()) == (2, "refunding")


def test_a_waiting_refund_is_not_sent_after_staff_have_decided_that_it_failed(refund, processor):
    processor.faults = ["away"]
    assert refund() == [UNKNOWN]
    let_time_pass()
    version = ClaimVersion(record().pk, record().owner_token, record().lease_expires_at)
    decisions.answer_by_person("default", version, lambda: None, Order.objects.get().attempt, Happened({}, True))
    recover_operations()
    assert (read_status(), processor.ledger) == ("paid", [])


def test_an_order_is_not_refunded_again_after_its_key_has_expired(refund, processor):
    refund()
    assert IdempotencyKey.objects.update(expires_at=timezone.now()) == 1
    assert (refund(), processor.asked) == ([REFUSED], ["ch_1"])


def test_each_selected_order_gets_its_own_result_of_the_refund(refund, processor, order):
    Order.objects.create(pk=UUID(int=2), owner=order.owner, amount=1, status="paying")
    Order.objects.create(pk=UUID(int=3), owner=order.owner, amount=1, status="paid", charge="ch_3")
    processor.faults = ["lost answer"]
    assert refund() == [UNKNOWN, REFUSED, REFUNDED]  # The highest id comes first.
    assert processor.ledger == ["ch_3", "ch_1"]


def test_whoever_may_only_view_orders_cannot_refund(refund, processor):
    User.objects.get(username="staff").user_permissions.set(Permission.objects.filter(codename="view_order"))
    refund()
    assert (processor.asked, read_status()) == ([], "paid")


@pytest.mark.parametrize("processor", [True], indirect=True)
def test_under_atomic_requests_a_refund_needs_the_last_method_of_the_recipe(refund, order_admin, processor):
    del type(order_admin).changelist_view
    with pytest.raises(ImproperlyConfigured, match="ATOMIC_REQUESTS"):
        refund()
    assert (processor.asked, read_status()) == ([], "paid")
