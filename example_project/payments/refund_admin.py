"""The admin's page on which staff refund a payment."""

from decimal import Decimal
from typing import Any

import httpx
from django import forms
from django.contrib import messages
from django.db.models import prefetch_related_objects
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.template.response import TemplateResponse

from django_idempotency import IdempotencyError

from .models import Order, Payment
from .money import count_decimals, format_money
from .refunds import refund_order, sum_dashboard_refunds

MESSAGES = {
    201: (messages.SUCCESS, "The refund was made."),
    202: (messages.WARNING, "The refund has no result yet. Do not make it by hand, because it can still succeed."),
    402: (messages.ERROR, "The refund has failed. You can try again."),
}


def format_cents(amount: int) -> str:
    return format_money(amount, Order.CURRENCY)


def sum_refunds(payment: Payment, status: str) -> int:
    """Add up in Python, because a list has fetched the refunds of all its rows at once."""
    return sum(refund.amount for refund in payment.refunds.all() if refund.status == status)


def can_refund(payment: Payment, elsewhere: int = 0) -> bool:
    is_left = sum_refunds(payment, "refunded") + elsewhere < payment.amount
    return payment.status == "paid" and bool(payment.charge) and is_left and not sum_refunds(payment, "refunding")


class RefundForm(forms.Form):
    # If you change the unit, rename the field, so that the form of an old tab is refused.
    decimal_total = forms.DecimalField(
        label=f"Refund in total, in {Order.CURRENCY}",
        help_text="With earlier refunds.",
        decimal_places=count_decimals(Order.CURRENCY),
        widget=forms.TextInput,  # In a field for numbers, a browser may drop the comma of 1,50.
        error_messages={
            "required": f"Nothing was refunded. Enter the total in {Order.CURRENCY}.",
            "invalid": "Enter a number without a comma or a currency, such as 12.50.",
        },
    )

    def __init__(self, data: Any, payment: Payment) -> None:
        super().__init__(data)
        self.payment = payment

    def clean_decimal_total(self) -> int:
        """Return the total in cents."""
        total, factor = self.cleaned_data["decimal_total"], 10 ** count_decimals(Order.CURRENCY)
        if not 0 < total <= Decimal(self.payment.amount) / factor:
            paid = format_cents(self.payment.amount)
            raise forms.ValidationError(f"Enter more than 0, and at most {paid}, as was paid.")
        return int(total * factor)


def explain_unsent(payment: Payment, total: int, elsewhere: int) -> tuple[int, str]:
    """Say how the total stands if this click has sent nothing. After a double click, staff see only this message."""
    asked = f"The total of {format_cents(total)}"
    refunds = list(payment.refunds.values_list("status", "amount"))  # One query, because a refund may be ending now.
    missing = total - elsewhere - sum(amount for status, amount in refunds if status == "refunded")
    refunding = sum(amount for status, amount in refunds if status == "refunding")
    if missing <= 0:
        return messages.SUCCESS, f"{asked} is refunded already, so nothing more was sent."
    if missing <= refunding:
        return messages.WARNING, f"{asked} is being refunded, and has no result yet. Do not make the refund by hand."
    return messages.ERROR, f"{asked} is not reached, and nothing was sent. Ask again when no refund is unfinished."


def serve_refund_page(request: HttpRequest, payment: Payment, admin_context: dict[str, object]) -> HttpResponse:
    try:
        in_dashboard = sum_dashboard_refunds(payment)
    except httpx.HTTPError:
        problem = "The processor does not list its refunds, so nothing was sent."
        messages.error(request, f"{problem} Check the payment's charge id, or try again later.")
        return redirect(f"admin:{Payment._meta.app_label}_payment_changelist")  # noqa: SLF001 - documented by Django

    form = RefundForm(request.POST or None, payment)
    if not form.is_valid():
        prefetch_related_objects([payment], "refunds")  # So that all sums are of one moment.
        refunding = sum_refunds(payment, "refunding")
        context = {
            "title": f"Refunds of {payment.order}",
            "form": form,
            "payment": payment,
            "paid": format_cents(payment.amount),
            "refunded": format_cents(sum_refunds(payment, "refunded") + in_dashboard),
            "refunding": refunding and format_cents(refunding),
            "elsewhere": in_dashboard and format_cents(in_dashboard),
            "can_refund": can_refund(payment, in_dashboard),
        }
        return TemplateResponse(request, "payments/refund.html", admin_context | context)

    total = form.cleaned_data["decimal_total"]
    try:
        status = refund_order(order=str(payment.order_id), charge=payment.charge, total=total - in_dashboard).status
    except IdempotencyError:  # The sweeper finishes the refund.
        status = 202
    level, text = explain_unsent(payment, total, in_dashboard) if status == 409 else MESSAGES[status]
    messages.add_message(request, level, text)
    return redirect(request.path)
