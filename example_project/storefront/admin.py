"""Staff book a bank transfer by adding a payment. They cannot change or delete one, which could reopen its order."""

from typing import TYPE_CHECKING, Any

from django import forms
from django.contrib import admin
from django.http import HttpRequest

from .models import Payment

if TYPE_CHECKING:
    ModelAdmin = admin.ModelAdmin[Payment]
    ModelForm = forms.ModelForm[Payment]
else:
    ModelAdmin = admin.ModelAdmin
    ModelForm = forms.ModelForm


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
    fields = ("order", "amount")
    raw_id_fields = ("order",)
    list_display = ("order", "amount", "status", "intent", "tried_at", "is_disputed")
    list_filter = ("status", "is_disputed")

    def save_model(self, request: HttpRequest, obj: Payment, form: Any, change: bool) -> None:
        from . import payments

        obj.save()
        payments.book(obj.order, obj.amount)

    def has_change_permission(self, request: HttpRequest, obj: Payment | None = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Payment | None = None) -> bool:
        return False
