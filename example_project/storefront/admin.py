"""Staff find an order, and book its bank transfer. They can change or delete neither an order nor a payment."""

import re
from typing import TYPE_CHECKING, Any

from django import forms
from django.conf import settings
from django.contrib import admin
from django.db.models import Model, Q, QuerySet
from django.http import HttpRequest

from .admin_lists import CustomerListAdmin, name_customer
from .booking_admin import BookingAdmin, PayableAdmin
from .models import Order, Payment, Refund
from .money import clean_money, format_money

if TYPE_CHECKING:
    ModelForm = forms.ModelForm[Payment]
else:
    ModelForm = forms.ModelForm

ABOUT_TRANSFERS = "Use this form when a customer's bank transfer has arrived. It marks the order as paid."
BOOKED_BY_HAND = Q(status="paid", intent="")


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
    if Payment.objects.filter(BOOKED_BY_HAND, order=order).exists():
        return "A transfer is booked already for this order. Return money only if the bank shows a second transfer."
    return f"{order} is {order.status}. Return the transfer if it is paid in another way."


class StorefrontAdmin(CustomerListAdmin):
    order_number: str
    """The lookup that compares the number of a row's order."""

    def has_module_permission(self, request: HttpRequest) -> bool:
        """Without its key, the storefront sells and books nothing, so the admin does not offer it."""
        return bool(settings.STRIPE_API_KEY) and super().has_module_permission(request)

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Model], search_term: str
    ) -> tuple[QuerySet[Model], bool]:
        # The number alone may be a customer's id.
        if order := re.fullmatch(r"order\s+(\d+)", search_term.strip(' "'), re.IGNORECASE):
            return queryset.filter(Q((self.order_number, order[1]))), False
        return super().get_search_results(request, queryset, search_term)


@admin.register(Order)
class OrderAdmin(PayableAdmin[Order], StorefrontAdmin):
    list_display = ("name_order", "name_owner", "format_amount", "describe_status")
    list_select_related = ("owner", "payment")
    fields = (*list_display, "items", "is_invoice")
    customer_path = "owner"
    order_number = "id__iexact"
    search_fields = (order_number,)
    search_help_text = 'A customer\'s id, username, e-mail address or name, or "order 17".'

    def can_book(self, order: Order) -> bool:
        """The form cancels an intent that waits for the customer, so an order that is "paying" may still be booked."""
        return self.describe_status(order) in ("open", "paying")

    @admin.display(description="order", ordering="id")
    def name_order(self, order: Order) -> str:
        return str(order)

    @admin.display(description="customer")
    def name_owner(self, order: Order) -> str:
        return name_customer(order.owner)

    @admin.display(description="amount", ordering="amount")
    def format_amount(self, order: Order) -> str:
        return format_cents(order.amount)

    @admin.display(description="status")
    def describe_status(self, order: Order) -> str:
        """Read the payment that the list has joined, because ``order.status`` would take a query for each row."""
        if hasattr(order, "payment"):
            return order.payment.status
        return "canceled" if order.is_canceled else "open"


@admin.register(Payment)
class PaymentAdmin(BookingAdmin[Order, Payment], StorefrontAdmin):
    """An intent's id is too wide for the list, so only the search and a payment's own page have it."""

    form = TransferForm
    payable_model = Order
    booked_by_hand = BOOKED_BY_HAND
    list_display = ("order", "name_owner", "format_amount", "describe_status", "tried_at")
    list_select_related = ("order__owner",)
    list_filter = ("status", "is_disputed")
    customer_path = "order__owner"
    order_number = "order__id__iexact"
    search_fields = (order_number, "intent__iexact")
    search_help_text = 'A customer\'s id, username, e-mail address or name, an id at Stripe, or "order 17".'

    def get_queryset(self, request: HttpRequest) -> Any:
        return super().get_queryset(request).prefetch_related("order__refunds")

    def get_fieldsets(self, request: HttpRequest, obj: Payment | None = None) -> Any:
        if obj:
            return [(None, {"fields": [*self.list_display, "intent"]})]
        return [(None, {"fields": ["order", "received_amount"], "description": ABOUT_TRANSFERS})]

    def list_facts(self, order: Order) -> list[tuple[str, object]]:
        owner, amount = name_customer(order.owner), format_cents(order.amount)
        return [("Customer", owner), ("Amount", amount), ("Order", str(order.pk)), ("Status", order.status)]

    def describe_booking(self, payment: Payment) -> str:
        return f"The transfer of {self.format_amount(payment)} from {self.name_owner(payment)} is booked."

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
