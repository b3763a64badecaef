"""Staff book a bank transfer by adding a payment. They cannot change or delete one, which could reopen its order."""

import re
from typing import TYPE_CHECKING, Any

from django import forms
from django.conf import settings
from django.contrib import admin
from django.db.models import Model, QuerySet
from django.http import HttpRequest

from django_idempotency.admin import IdempotentModelAdmin

from .admin_lists import CustomerListAdmin, name_customer
from .models import Order, Payment, Refund
from .money import clean_money, format_money

if TYPE_CHECKING:
    ModelForm = forms.ModelForm[Payment]
else:
    ModelForm = forms.ModelForm

ABOUT_TRANSFERS = "Use this form when a customer's bank transfer has arrived. It marks the order as paid."


def format_cents(amount: int) -> str:
    return format_money(amount, Order.CURRENCY)


class TransferForm(ModelForm):
    # If you change the unit, rename the field, so that the form of an old tab is refused.
    received_amount = forms.CharField(label=f"Amount, in {Order.CURRENCY}")

    def clean_received_amount(self) -> int:
        return clean_money(self.cleaned_data["received_amount"], Order.CURRENCY)

    def clean(self) -> None:
        """The admin's transaction keeps the order locked until the payment is saved."""
        if not settings.STRIPE_API_KEY:
            raise forms.ValidationError("Nothing was booked, because the storefront is off. It needs STRIPE_API_KEY.")
        if self.errors:
            return

        # Django imports this module in a project without the extra "stripe" too.
        import stripe

        from . import payments

        order = payments.lock_order(self.cleaned_data["order"].pk)
        if self.cleaned_data["received_amount"] != order.amount:
            raise forms.ValidationError(f"{order} costs {format_cents(order.amount)}.")
        try:
            payments.refresh(order, cancel=True)  # A tab with the Pay button may still be open.
        except stripe.StripeError as error:
            raise forms.ValidationError("Stripe does not answer. Please try again later.") from error
        if order.status != "open":
            raise forms.ValidationError(explain_closed(order))
        self.cleaned_data["order"] = order
        self.instance.amount = order.amount
        super().clean()


def explain_closed(order: Order) -> str:
    """A second tab or a colleague may have booked this very transfer, which must not be returned."""
    if Payment.objects.filter(order=order, status="paid", intent="").exists():
        return "A transfer is booked already for this order. Return money only if the bank shows a second transfer."
    return f"{order} is {order.status}. Return the transfer if it is paid in another way."


@admin.register(Payment)
class PaymentAdmin(IdempotentModelAdmin, CustomerListAdmin):
    """An intent's id is too wide for the list, so only the search and a payment's own page have it."""

    form = TransferForm
    raw_id_fields = ("order",)
    list_display = ("order", "name_owner", "format_amount", "describe_status", "tried_at")
    list_select_related = ("order__owner",)
    list_filter = ("status", "is_disputed")
    customer_path = "order__owner"
    search_fields = ("order__id__iexact", "intent__iexact")
    search_help_text = 'A customer\'s id, username, e-mail address or name, an id at Stripe, or "order 17".'

    def get_queryset(self, request: HttpRequest) -> Any:
        return super().get_queryset(request).prefetch_related("order__refunds")

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Model], search_term: str
    ) -> tuple[QuerySet[Model], bool]:
        # The number alone may be a customer's id.
        if order := re.fullmatch(r"order\s+(\d+)", search_term.strip(' "'), re.IGNORECASE):
            return queryset.filter(order__id__iexact=order[1]), False
        return super().get_search_results(request, queryset, search_term)

    def get_fieldsets(self, request: HttpRequest, obj: Payment | None = None) -> Any:
        if obj:
            return [(None, {"fields": [*self.list_display, "intent"]})]
        return [("Book a bank transfer", {"fields": ["order", "received_amount"], "description": ABOUT_TRANSFERS})]

    @admin.display(description="customer")
    def name_owner(self, payment: Payment) -> str:
        return name_customer(payment.order.owner)

    @admin.display(description="amount", ordering="amount")
    def format_amount(self, payment: Payment) -> str:
        return format_cents(payment.amount)

    @admin.display(description="status")
    def describe_status(self, payment: Payment) -> str:
        refunds = [refund for refund in payment.order.refunds.all() if refund.status not in Refund.FAILED]
        made = sum(refund.amount for refund in refunds if refund.status == "succeeded")
        sums = {"refunded": made, "being refunded": sum(refund.amount for refund in refunds) - made}
        parts = [f"{format_cents(amount)} {words}" for words, amount in sums.items() if amount]
        if payment.is_disputed:
            parts.append("disputed")
        return ", ".join([payment.status, *parts])

    def save_model(self, request: HttpRequest, obj: Payment, form: Any, change: bool) -> None:
        from . import payments

        obj.save()
        payments.book(obj.order, obj.amount)

    def has_change_permission(self, request: HttpRequest, obj: Payment | None = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Payment | None = None) -> bool:
        return False
