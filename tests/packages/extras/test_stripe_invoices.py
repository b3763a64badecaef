"""The recipe "Collect an invoice" of the guide to Stripe, against the stand-in for Stripe."""

from datetime import date, timedelta
from types import SimpleNamespace

import pytest
from django.contrib import admin
from django.contrib.auth.models import User

from django_idempotency import IdempotencyError
from django_idempotency.testing import recover_operations
from example_project.storefront.models import CardTry, Invoice

from .paying.storefront import load
from .stripe_stand_in import error

pytestmark = pytest.mark.full

MONDAY, TUESDAY = date(2020, 1, 6), date(2020, 1, 7)
DAYS = [MONDAY + timedelta(days=number) for number in range(12)]


@pytest.fixture
def collect(shop):
    invoice = Invoice.objects.create(amount=1000, customer="cus_1")

    def collect(card, day):
        Invoice.objects.update(payment_method=card)
        return load("collecting").collect(invoice_id=invoice.pk, day=day).status, Invoice.objects.get().status

    return collect


@pytest.mark.parametrize("card", ["declined", "3ds"])
def test_a_declined_card_gets_402_for_that_day_and_a_good_one_pays_on_the_next(collect, card):
    results = [collect(card, MONDAY), collect("card", MONDAY), collect("card", TUESDAY)]
    assert results == [(402, "open"), (402, "open"), (201, "paid")]


def test_the_next_day_gets_409_until_a_sweep_saves_the_charge_whose_response_was_lost(collect, shop):
    shop.stripe.faults["payment_intent"] = ["lost answer"]
    with pytest.raises(IdempotencyError):
        collect("card", MONDAY)
    assert collect("card", TUESDAY) == (409, "paying")
    recover_operations(after=timedelta(minutes=5))
    (intent,) = shop.stripe.all("payment_intent")
    assert Invoice.objects.values_list("status", "intent").get() == ("paid", intent["id"])


@pytest.mark.parametrize(("end", "result"), [("succeeded", 409), ("payment_failed", 201), ("canceled", 201)])
def test_a_saved_debit_gets_202_and_keeps_other_payments_out_until_the_job_settles_it(collect, shop, end, result):
    assert [collect("sepa", MONDAY), collect("card", TUESDAY)] == [(202, "paying"), (409, "paying")]
    shop.stripe.advance(*shop.stripe.all("payment_intent"), end)
    load("invoices").check_invoices()
    assert collect("card", TUESDAY + timedelta(days=1)) == (result, "paid")


def test_the_job_reports_an_invoice_that_stays_paying_also_while_stripe_is_down(collect, shop, caplog):
    collect("sepa", MONDAY)
    shop.stripe.faults["retrieve"] = [error(429)]
    load("invoices").check_invoices()
    assert "was not checked" in caplog.text
    assert "has been paying since 2020-01-06" in caplog.text


def lose_the_answer(collect, shop, card):
    shop.stripe.faults["payment_intent"] = ["lost answer"]
    with pytest.raises(IdempotencyError):
        collect(card, MONDAY)


@pytest.mark.parametrize(("card", "is_reported"), [("declined", False), ("card", True), ("sepa", True)])
def test_an_invoice_that_staff_mark_as_paid_before_the_sweep_stays_paid(collect, shop, caplog, card, is_reported):
    lose_the_answer(collect, shop, card)
    Invoice.objects.update(status="paid")
    recover_operations(after=timedelta(minutes=5))
    assert collect("card", TUESDAY) == (409, "paid")
    (intent,) = shop.stripe.all("payment_intent")
    assert (f"was changed while the intent {intent['id']} charged it" in caplog.text) == is_reported


def test_an_invoice_that_a_stale_save_reopens_before_the_sweep_is_marked_as_paid(collect, shop):
    stale = Invoice.objects.get()
    lose_the_answer(collect, shop, "card")
    stale.save()
    recover_operations(after=timedelta(minutes=5))
    assert collect("card", TUESDAY) == (409, "paid")


@pytest.mark.parametrize(("fields", "charges"), [(None, 2), (["amount"], 1)])
def test_as_the_guide_warns_only_a_save_that_names_its_fields_keeps_an_invoice_paid(collect, shop, fields, charges):
    stale = Invoice.objects.get()
    collect("card", MONDAY)
    stale.save(update_fields=fields)
    collect("card", TUESDAY)
    assert len(shop.stripe.all("payment_intent")) == charges


def test_an_admin_that_follows_the_warning_keeps_an_invoice_paid(collect):
    class InvoiceAdmin(admin.ModelAdmin):
        readonly_fields = ("status", "tried_on", "intent")

        def save_model(self, request, obj, form, change):
            obj.save(update_fields=form.changed_data if change else None)

    page = InvoiceAdmin(Invoice, admin.AdminSite())
    request, stale = SimpleNamespace(user=User(is_superuser=True)), Invoice.objects.get()
    form = page.get_form(request, stale)(
        {"amount": 1000, "customer": "cus_2", "payment_method": "card"}, instance=stale
    )
    collect("card", MONDAY)
    page.save_model(request, form.save(commit=False), form, change=True)
    assert Invoice.objects.values_list("status", "customer").get() == ("paid", "cus_2")


def test_a_dead_card_is_tried_eight_times_and_reported_and_a_new_card_pays(collect, shop, caplog):
    assert [collect("declined", day)[0] for day in DAYS[:10]] == [402] * 8 + [409] * 2
    assert len(shop.stripe.all("payment_intent")) == 8
    assert caplog.text.count("is unpaid after 8 tries") == 2
    assert collect("card", DAYS[10]) == (201, "paid")


def test_a_debit_that_keeps_failing_is_tried_eight_times_until_its_tries_are_deleted(collect, shop):
    for day in DAYS[:8]:
        assert collect("sepa", day) == (202, "paying")
        shop.stripe.advance(shop.stripe.all("payment_intent")[-1], "payment_failed")
        load("invoices").check_invoices()
    assert collect("sepa", DAYS[8]) == (409, "open")
    CardTry.objects.all().delete()
    assert collect("sepa", DAYS[9]) == (202, "paying")


def test_eight_days_of_outage_do_not_use_up_the_tries_of_a_card(collect, shop):
    shop.stripe.faults["payment_intent"] = [error(429)] * 100
    for day in DAYS[:8]:
        with pytest.raises(IdempotencyError):
            collect("card", day)
        assert [answer.status for answer in recover_operations(after=timedelta(minutes=6))] == [402]
    shop.stripe.faults.clear()
    assert collect("card", DAYS[8]) == (201, "paid")
