"""Staff book a bank transfer by adding a payment. They cannot change or delete one, which could reopen its order."""

import re
from typing import TYPE_CHECKING, Any

from django import forms
from django.contrib import admin
from django.contrib.auth import get_user_model
from django.db.models import QuerySet
from django.http import HttpRequest

from .customers import find_customers, list_user_fields
from .models import Payment, Refund

if TYPE_CHECKING:
    ModelAdmin = admin.ModelAdmin[Payment]
    ModelForm = forms.ModelForm[Payment]
else:
    ModelAdmin = admin.ModelAdmin
    ModelForm = forms.ModelForm

USER_FIELDS = list_user_fields(get_user_model().USERNAME_FIELD, "first_name", "last_name", "email")
OWNER_FIELDS = [f"order__owner__{name}" for name in USER_FIELDS]


class TransferForm(ModelForm):
    def clean(self) -> None:
        """The admin's transaction keeps the order locked until the payment is saved."""
        # Django imports this module in a project without the extra "stripe" too.
        import stripe

        from . import payments

        if self.errors:
            return
        order = payments.lock_order(self.cleaned_data["order"].pk)
        if self.cleaned_data["amount"] != order.amount:
            raise forms.ValidationError(f"{order} costs {order.amount} cents.")
        try:
            payments.refresh(order, cancel=True)  # A tab with the Pay button may still be open.
        except stripe.StripeError as error:
            raise forms.ValidationError("Stripe does not answer. Please try again later.") from error
        if order.status != "open":
            raise forms.ValidationError(f"{order} is {order.status}. Return the transfer if it is paid in another way.")
        self.cleaned_data["order"] = order
        super().clean()


@admin.register(Payment)
class PaymentAdmin(ModelAdmin):
    form = TransferForm
    raw_id_fields = ("order",)
    list_display = ("order", "name_customer", "amount", "describe_status", "intent", "tried_at", "is_disputed")
    list_select_related = ("order__owner",)
    list_filter = ("status", "is_disputed")
    search_fields = ("order__id", "intent", *OWNER_FIELDS)
    search_help_text = 'A customer\'s id, username, e-mail address or name, an id at Stripe, or "order 17".'

    def get_queryset(self, request: HttpRequest) -> Any:
        return super().get_queryset(request).prefetch_related("order__refunds")

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Payment], search_term: str
    ) -> tuple[QuerySet[Payment], bool]:
        text = " ".join(search_term.replace('"', " ").split())
        if text and (customers := find_customers(text)).exists():
            return queryset.filter(order__owner__in=customers), False
        if order := re.fullmatch(r"order (\d+)", text, re.IGNORECASE):  # The number alone may be a customer's id.
            return queryset.filter(order__id__iexact=order[1]), False
        return super().get_search_results(request, queryset, search_term)

    def get_fields(self, request: HttpRequest, obj: Payment | None = None) -> Any:
        return self.list_display if obj else ("order", "amount")

    @admin.display(description="customer")
    def name_customer(self, payment: Payment) -> str:
        return str(payment.order.owner)

    @admin.display(description="status")
    def describe_status(self, payment: Payment) -> str:
        refunds = [refund for refund in payment.order.refunds.all() if refund.status not in Refund.FAILED]
        made = sum(refund.amount for refund in refunds if refund.status == "succeeded")
        sums = {"refunded": made, "being refunded": sum(refund.amount for refund in refunds) - made}
        return ", ".join([payment.status, *(f"{amount} {words}" for words, amount in sums.items() if amount)])

    def save_model(self, request: HttpRequest, obj: Payment, form: Any, change: bool) -> None:
        from . import payments

        obj.save()
        payments.book(obj.order, obj.amount)

    def has_change_permission(self, request: HttpRequest, obj: Payment | None = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Payment | None = None) -> bool:
        return False
