"""Orders in the admin. Staff can book a bank transfer and refund a charge, but cannot change or delete a payment."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import httpx
from django import forms
from django.contrib import admin, messages
from django.core.exceptions import PermissionDenied
from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect
from django.template.response import TemplateResponse
from django.urls import URLPattern, path, reverse
from django.utils.html import format_html

from django_idempotency import IdempotencyError

from . import orders
from .models import Order, Payment
from .refunds import refund_order, sum_dashboard_refunds

if TYPE_CHECKING:
    ModelAdmin = admin.ModelAdmin[Any]
    ModelForm = forms.ModelForm[Payment]
else:
    ModelAdmin = admin.ModelAdmin
    ModelForm = forms.ModelForm

MESSAGES = {
    201: (messages.SUCCESS, "The refund was made."),
    202: (messages.WARNING, "The refund has no result yet. Do not make it by hand, because it can still succeed."),
    402: (messages.ERROR, "The refund has failed. You can try again."),
    409: (messages.WARNING, "Nothing more was refunded: that total is reached, or another refund is unfinished."),
}


class TransferForm(ModelForm):
    def clean(self) -> None:
        """The admin validates and saves in one transaction, so the lock lasts until the payment is saved."""
        order, amount = self.cleaned_data.get("order"), self.cleaned_data.get("amount")
        if order is None or amount is None:
            return
        locked = orders.lock_if_open(order.pk)
        if locked is None:
            self.add_error("order", "It is paid or being paid. Wait until that payment fails, or return the transfer.")
        elif locked.amount != amount:
            self.add_error("amount", f"The order is for {locked.amount} cents.")


class RefundForm(forms.Form):
    total = forms.IntegerField(min_value=1, label="Refund in total", help_text="In euro cents, with earlier refunds.")

    def __init__(self, data: Any, payment: Payment) -> None:
        super().__init__(data)
        self.payment = payment

    def clean_total(self) -> int:
        total: int = self.cleaned_data["total"]
        if total > self.payment.amount:
            raise forms.ValidationError(f"Only {self.payment.amount} cents were paid.")
        return total


@admin.register(Order)
class OrderAdmin(ModelAdmin):
    list_display = ("id", "owner", "amount", "status")
    readonly_fields = ("owner", "amount", "status")
    search_fields = ("id", "owner__username")

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False


@admin.register(Payment)
class PaymentAdmin(ModelAdmin):
    form = TransferForm
    list_display = ("order", "amount", "status", "attempted_at", "link_to_refund")
    list_filter = ("status",)
    raw_id_fields = ("order",)
    search_fields = ("order__id", "attempt", "charge", "refunds__attempt")

    def get_fields(self, request: HttpRequest, obj: Payment | None = None) -> Any:
        return ("order", "amount", "status", "attempt", "attempted_at", "charge") if obj else ("order", "amount")

    def has_change_permission(self, request: HttpRequest, obj: Payment | None = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Payment | None = None) -> bool:
        return False

    def save_model(self, request: HttpRequest, obj: Payment, form: Any, change: bool) -> None:
        payment = orders.book_transfer(obj.order_id, obj.amount)
        assert payment is not None  # The form has checked the order, and holds its lock.
        obj.pk = payment.pk

    def get_urls(self) -> list[URLPattern]:
        # An operation commits after each step, so it cannot run in the transaction of ATOMIC_REQUESTS.
        view = transaction.non_atomic_requests(self.admin_site.admin_view(self.refund))
        return [path("<int:pk>/refund/", view, name="refund_payment"), *super().get_urls()]

    @admin.display(description="refunds")
    def link_to_refund(self, payment: Payment) -> str:
        if payment.status != "paid" or not payment.charge:
            return ""
        return format_html('<a href="{}">Refund</a>', reverse("admin:refund_payment", args=[payment.pk]))

    def refund(self, request: HttpRequest, pk: int) -> HttpResponse:
        if not request.user.has_perm("payments.add_orderrefund"):
            raise PermissionDenied
        payment = get_object_or_404(Payment.objects.exclude(charge=""), pk=pk, status="paid")
        try:
            in_dashboard = sum_dashboard_refunds(payment)
        except httpx.HTTPError:
            messages.error(request, "The processor does not list its refunds, so nothing was sent. Try again later.")
            return redirect("admin:payments_payment_changelist")

        form = RefundForm(request.POST or None, payment)
        if not form.is_valid():
            context = {"title": f"Refund {payment.order}", "form": form, "payment": payment, "elsewhere": in_dashboard}
            return TemplateResponse(request, "payments/refund.html", self.admin_site.each_context(request) | context)

        total = form.cleaned_data["total"] - in_dashboard
        try:
            status = refund_order(order=str(payment.order_id), charge=payment.charge, total=total).status
        except IdempotencyError:  # The sweeper finishes the refund.
            status = 202
        messages.add_message(request, *MESSAGES[status])
        return redirect(request.path)
