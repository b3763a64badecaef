"""The admin's page on which staff refund a payment.

Staff type the amount to send now, and the form carries the refunded sum that its page has shown. A refund changes that
sum, so a second click, an old tab or a colleague's tab sends nothing.
"""

from dataclasses import dataclass

import httpx
from django import forms
from django.contrib import messages
from django.db.models import prefetch_related_objects
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect
from django.template.loader import render_to_string
from django.template.response import TemplateResponse

from django_idempotency import IdempotencyError

from .models import Order, Payment
from .money import format_money, parse_money
from .refunds import refund_order, sum_dashboard_refunds

OUTCOMES = {
    201: (messages.SUCCESS, "The refund of {} was made."),
    202: (messages.WARNING, "The refund of {} has no result yet. Do not make it by hand: it can still succeed."),
    402: (messages.ERROR, "The refund of {} has failed. You can try again."),
}


def format_cents(amount: int) -> str:
    return format_money(amount, Order.CURRENCY)


def sum_refunds(payment: Payment, status: str) -> int:
    """Add up in Python, because a list has fetched the refunds of all its rows at once."""
    return sum(refund.amount for refund in payment.refunds.all() if refund.status == status)


def can_refund(payment: Payment, elsewhere: int = 0) -> bool:
    is_left = sum_refunds(payment, "refunded") + elsewhere < payment.amount
    return payment.status == "paid" and bool(payment.charge) and is_left and not sum_refunds(payment, "refunding")


def render_refunds(payment: Payment) -> str:
    refunds = sorted(payment.refunds.all(), key=lambda refund: refund.attempted_at)
    rows = [(format_cents(refund.amount), refund) for refund in refunds]
    return render_to_string("payments/refunds.html", {"refunds": rows})


@dataclass(frozen=True)
class Sums:
    """How a payment's refunds stand, in cents. ``refunded`` includes those in the processor's dashboard."""

    refunded: int
    refunding: int
    left: int


def read_sums(payment: Payment, in_dashboard: int) -> Sums:
    """Fetch the refunds once for all sums and for the page's list, because one of them may be ending now."""
    prefetch_related_objects([payment], "refunds")
    refunded, refunding = sum_refunds(payment, "refunded") + in_dashboard, sum_refunds(payment, "refunding")
    return Sums(refunded, refunding, left=max(payment.amount - refunded - refunding, 0))


class RefundForm(forms.Form):
    shown = forms.IntegerField(widget=forms.HiddenInput, min_value=0)
    # If you change its meaning or its unit, rename the field, so that the form of an old tab is refused.
    amount_now = forms.CharField(
        label=f"Refund now, in {Order.CURRENCY}",
        # After Back, a browser would otherwise put the old amount into a new page, beside the new sum.
        widget=forms.TextInput({"autocomplete": "off", "inputmode": "decimal"}),
        error_messages={"required": "Nothing was sent. Enter an amount."},
    )

    def __init__(self, data: QueryDict | None, payment: Payment) -> None:
        super().__init__(data)
        self.payment = payment

    def clean_amount_now(self) -> int:
        """Return cents. The limit is that of the form's own page, so that a second click gets to its explanation."""
        try:
            amount = parse_money(self.cleaned_data["amount_now"], Order.CURRENCY)
        except ValueError:
            hint = "Enter an amount such as 20 or 12.50, without a separator for thousands."
            raise forms.ValidationError(f"Nothing was sent. {hint}") from None
        left = self.payment.amount - self.cleaned_data.get("shown", 0)
        if not 0 < amount <= left:
            raise forms.ValidationError(f"Nothing was sent. Enter more than 0, and at most {format_cents(left)}.")
        return amount


def serve_refund_page(request: HttpRequest, payment: Payment, admin_context: dict[str, object]) -> HttpResponse:
    try:
        in_dashboard = sum_dashboard_refunds(payment)
    except httpx.HTTPError:
        problem = "The processor does not list its refunds, so this request has sent nothing."
        messages.error(request, f"{problem} Check the payment's charge id, or try again later.")
        return redirect(f"admin:{Payment._meta.app_label}_payment_changelist")  # noqa: SLF001 - documented by Django

    form = RefundForm(request.POST or None, payment)
    if form.is_valid():
        shown, amount = form.cleaned_data["shown"], form.cleaned_data["amount_now"]
        status = send_refund(payment, amount, own_sum=shown - in_dashboard, made_by=request.user.get_username())
        sums = read_sums(payment, in_dashboard)
        level, text = explain_unsent(sums, shown, amount) if status == 409 else OUTCOMES[status]
        return report(request, level, text.format(format_cents(amount)), sums)

    sums = read_sums(payment, in_dashboard)
    if form.is_bound and form.cleaned_data.get("shown") != sums.refunded:  # Correcting its amount would not help.
        return report(request, messages.ERROR, "Nothing was sent, because the page was out of date.", sums)
    form.initial["shown"] = sums.refunded
    context = {
        "title": f"Refunds of {payment.order}",
        "form": form,
        "payment": payment,
        "refunds": render_refunds(payment),
        "paid": format_cents(payment.amount),
        "refunded": format_cents(sums.refunded),
        "refunding": sums.refunding and format_cents(sums.refunding),
        "elsewhere": in_dashboard and format_cents(in_dashboard),
        "left": format_cents(sums.left),
        "can_refund": can_refund(payment, in_dashboard),
    }
    return TemplateResponse(request, "payments/refund.html", admin_context | context)


def send_refund(payment: Payment, amount: int, own_sum: int, made_by: str) -> int:
    """Refund the amount if the shop's own refunds still add up to ``own_sum``, and return the answer's status."""
    order, total = str(payment.order_id), own_sum + amount
    try:
        return refund_order(order=order, charge=payment.charge, total=total, refunded=own_sum, made_by=made_by).status
    except IdempotencyError:  # The sweeper finishes the refund.
        return 202


def explain_unsent(sums: Sums, shown: int, amount: int) -> tuple[int, str]:
    """Say why this click has sent nothing. After a double click, staff see only this, so it tells of the first."""
    if sums.refunded == shown + amount:
        return messages.SUCCESS, "A refund of {} was made after you opened the form, so it was not sent again."
    if sums.refunding == amount:
        return messages.WARNING, "A refund of {} is being made, so it was not sent again. Do not make it by hand."
    if sums.refunded != shown:
        change = f"The refunded sum has changed from {format_cents(shown)} to {format_cents(sums.refunded)}"
        return messages.ERROR, f"{change}, so this click has sent nothing. Check the refunds below."
    return messages.ERROR, "Another refund was unfinished, so this click has sent nothing."


def report(request: HttpRequest, level: int, text: str, sums: Sums) -> HttpResponse:
    """Redirect to an empty form, which a reload does not send."""
    condition = ", if the unfinished refund succeeds" if sums.refunding else ""
    messages.add_message(request, level, f"{text} Left to refund: {format_cents(sums.left)}{condition}.")
    return redirect(request.path)
