"""A row is read while it is pending, is then booked, and its old copy is saved. Nothing is shipped or booked again."""

import pytest
from django.db import connection

from example_project.payments import refunds, services
from example_project.payments.factories import AccountFactory
from example_project.payments.models import Charge, OrderRefund

from .paying.bookshop import stripe_checkout
from .paying.processors import any_processor, read_revenue, refund_in_the_admin
from .paying.storefront import pay_button

pytestmark = [
    pytest.mark.full,
    pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer"),
    pytest.mark.usefixtures("no_view_warnings"),
]

each_recipe = pytest.mark.parametrize("recipe", [any_processor, pay_button, stripe_checkout])


def begin_a_debit(shop):
    """Return the order, and a copy of its pending payment."""
    visit = shop.receive(seed=0)
    visit.begin_a_debit()
    old_copy = shop.find_payment(visit.order)
    assert old_copy.status == "paying"
    return visit.order, old_copy


def settle(shop, succeeds=True):
    shop.bank.settle(succeeds)
    shop.run_jobs()


@each_recipe
def test_a_booked_payment_is_not_fulfilled_again_after_the_save_of_its_pending_copy(project, recipe):
    shop = recipe(project)
    order, old_copy = begin_a_debit(shop)
    settle(shop)
    assert shop.count_effects() == 1

    old_copy.save()
    shop.run_jobs()
    assert (shop.count_effects(), shop.read_status(order), len(shop.bank.list_amounts())) == (1, "paid", 1)


def test_a_returned_debit_does_not_reopen_a_fulfilled_order_after_the_save_of_its_pending_copy(project):
    shop = any_processor(project)
    order, old_copy = begin_a_debit(shop)
    settle(shop)
    old_copy.save()
    shop.bank.server.payments[0]["status"] = shop.bank.server.failed
    shop.run_jobs()
    assert shop.read_status(order) == "paying"


def begin_a_slow_refund(shop):
    visit = shop.receive(seed=0)
    shop.bank.plan(["slow refund"])
    visit.reload()
    return OrderRefund.objects.get(status="refunding")


@pytest.mark.parametrize(("fails_later", "revenue"), [(False, -500), (True, 0)])
def test_the_books_follow_the_bank_after_the_save_of_a_refunds_pending_copy(project, fails_later, revenue):
    shop = refund_in_the_admin(project)
    old_copy = begin_a_slow_refund(shop)
    settle(shop)

    old_copy.save()
    if fails_later:
        shop.bank.return_a_refund()
    shop.run_jobs()
    assert (read_revenue(), OrderRefund.objects.get().status) == (revenue, "failed" if fails_later else "refunded")


def test_a_refund_is_not_reversed_again_after_the_save_of_its_booked_copy(project):
    shop = refund_in_the_admin(project)
    begin_a_slow_refund(shop)
    settle(shop)
    old_copy = OrderRefund.objects.get(status="refunded")
    shop.bank.return_a_refund()
    refunds.sum_dashboard_refunds(old_copy.payment)

    old_copy.save()
    refunds.sum_dashboard_refunds(old_copy.payment)
    assert (read_revenue(), OrderRefund.objects.get().status) == (0, "failed")


@pytest.mark.usefixtures("project")
def test_a_charge_is_not_captured_again_after_the_save_of_its_authorised_copy():
    old_copy = services.charge(AccountFactory(funds=500), 500, capture=False)
    services.capture(Charge.objects.get())
    old_copy.save()
    with pytest.raises(services.NotPossible):
        services.capture(old_copy)
