"""``reconcile --against`` with the usual exports of Adyen, Mollie, PayPal and Square. The rows are made up."""

import json
from contextlib import suppress
from io import StringIO

import pytest
from django.contrib.auth.models import Group
from django.core.management import CommandError, call_command

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

ADYEN = "Company Account,Merchant Account,Psp Reference,Merchant Reference,Payment Method,Booking Date,TimeZone"
MOLLIE = (
    "Date,Payment method,Currency,Amount,Status,ID,Description,Consumer name,Consumer bank account,Consumer BIC,"
    "Settlement currency,Settlement amount,Settlement reference,Amount refunded"
)
PAYPAL = "Date,Time,TimeZone,Name,Type,Status,Currency,Gross,Fee,Net,Transaction ID,Reference Txn ID,Invoice Number"
SQUARE = "Date,Time,Total Collected,Transaction ID,Payment ID,Event Type,Transaction Status,Order Reference ID"


def adyen(payment, events, reference="order-7"):
    return [f"Shop,ShopEU,{payment},{reference},visa,2026-03-02 09:15:00,CET,{event}" for event in events.split()]


def mollie(payment, status, amount="20.00", reference="order-7"):
    return [f"2026-03-02 09:15:00,ideal,EUR,{amount},{status},{payment},{reference},,,,EUR,{amount},,"]


def paypal(payment, kind="Express Checkout Payment", status="Completed", gross="20.00", reference="order-7"):
    return [f"03/02/2026,09:15:00,CET,Ann,{kind},{status},EUR,{gross},0.00,{gross},{payment},,{reference}"]


def square(payment, event="Payment", status="Complete", reference="order-7"):
    return [f"2026-03-02,09:15:00,$20.00,t{payment},{payment},{event},{status},{reference}"]


# For each export: an order that was paid once, and a function for the rows of a further charge.
EXPORTS = {
    "Adyen's events": (
        [
            f"{ADYEN},Record Type",
            *adyen("1", "Received Refused"),
            *adyen("2", "Cancelled Authorised Received"),
            *adyen("3", "Received Authorised SentForSettle Settled SentForRefund Refunded"),
            *adyen("4", "Received Authorised Expired", reference="abandoned"),
        ],
        lambda reference: adyen("9", "Received Authorised", reference),
    ),
    "Adyen's settlement": (
        [f"{ADYEN},Type", *adyen("1", "Settled Settled Refunded"), *adyen("", "Fee MerchantPayout", reference="")],
        lambda reference: adyen("9", "Settled Expired", reference),
    ),
    "Mollie": (
        [
            MOLLIE,
            *mollie("tr_1", "expired"),
            *mollie("tr_2", "canceled"),
            *mollie("tr_3", "paidout"),
            *mollie("tr_4", "open", reference="abandoned"),
            *mollie("re_1", "refunded", amount="-5.00"),
            *mollie("", "", amount="-0.29", reference="Withheld fees"),
        ],
        lambda reference: mollie("tr_9", "paid", reference=reference),
    ),
    "PayPal": (
        [
            PAYPAL,
            *paypal("A", status="Pending"),
            *paypal("A", status="Denied"),
            *paypal("B", "General Authorization"),
            *paypal("C"),
            *paypal("D", "Payment Hold", gross="-20.00"),
            *paypal("E", "Payment Release"),
            *paypal("F", "General Currency Conversion"),
            *paypal("G", "Payment Refund", gross="-5.00"),
            *paypal("H", "General Withdrawal", gross="-15.00", reference=""),
        ],
        lambda reference: paypal("Z", "A New Kind", reference=reference),
    ),
    "Square": (
        [SQUARE, *square("1", status="Voided"), *square("2"), *square("3", "Refund")],
        lambda reference: square("9", reference=reference),
    ),
}


@pytest.fixture
def compare(tmp_path):
    Group.objects.create(name="order-7")

    def compare(lines, *arguments, out=None):
        export = tmp_path / "export.csv"
        export.write_text("\n".join(lines))
        call_command(
            "idempotency", "reconcile", f"--against={export}", "--field=auth.Group.name", *arguments, stdout=out
        )

    return compare


@pytest.fixture
def findings(compare):
    def findings(lines):
        out = StringIO()
        with suppress(CommandError):
            compare(lines, "--json", out=out)
        return json.loads(out.getvalue())["unaccounted"]

    return findings


@pytest.mark.parametrize("name", EXPORTS)
def test_a_single_payment_is_no_finding_but_a_second_or_an_unbooked_one_is(findings, name):
    paid_once, charge = EXPORTS[name]
    assert findings(paid_once) == {}
    assert findings(paid_once + charge("order-8")) == {"order-8": "unknown"}
    assert findings(paid_once + charge("order-7"))["order-7"].startswith("possible double charge")


def test_the_rows_that_are_left_out_are_counted(compare):
    out = StringIO()
    compare(EXPORTS["Mollie"][0], out=out)
    assert "3 failed rows" in out.getvalue()
    assert "2 rows of refunds, fees" in out.getvalue()


def test_an_export_of_refunds_alone_is_compared(findings):
    refunds = [*mollie("re_1", "refunded", amount="-5.00"), *mollie("re_2", "refunded", amount="-5.00")]
    assert findings([MOLLIE, *refunds]) == {"order-7": "possible double charge, listed on lines 2, 3"}


def test_adyens_report_of_received_payments_is_refused(compare):
    with pytest.raises(CommandError, match="export the payment accounting report"):
        compare([f"{ADYEN},Type", *adyen("1", "Received"), *adyen("2", "Received")])


def test_a_double_in_an_unknown_format_says_how_statuses_were_read(compare):
    out = StringIO()
    with pytest.raises(CommandError, match="Not accounted for: 1"):
        compare(["reference,status", "order-7,lapsed", "order-7,paid"], out=out)
    assert "every status but Failed" in out.getvalue()
