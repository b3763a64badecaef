"""The admin's pages on which staff book a payment by hand: they find what is unpaid in a list, and begin in its row.

A *payable* is an order or a payout. Its only payment is the reverse relation ``payment``.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, cast

from django import forms
from django.contrib import admin, messages
from django.core.exceptions import PermissionDenied, ValidationError
from django.db.models import Model, Q, QuerySet
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect
from django.urls import URLPattern, path, reverse
from django.utils.html import format_html

from django_idempotency.admin import IdempotentModelAdmin

if TYPE_CHECKING:
    ModelAdmin = admin.ModelAdmin[Any]
else:
    ModelAdmin = admin.ModelAdmin


class PaidFilter(admin.SimpleListFilter):
    title = "payment"
    parameter_name = "paid"

    def lookups(self, request: HttpRequest, model_admin: ModelAdmin) -> list[tuple[str, str]]:
        return [("no", "Unpaid"), ("yes", "Paid")]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Model]) -> QuerySet[Model]:
        paid = Q(payment__status="paid")
        return queryset.filter({"yes": paid, "no": ~paid}.get(self.value() or "", Q()))


class PayableAdmin[Payable: Model](ModelAdmin):
    """Lists orders or payouts. Staff can change none, because that could make one due again."""

    list_filter = (PaidFilter,)

    def can_book(self, payable: Payable) -> bool:
        """Say whether to offer the form, which checks again under a lock."""
        return not hasattr(payable, "payment")

    def get_list_display(self, request: HttpRequest) -> list[Any]:
        may_book = request.user.has_perm(f"{self.opts.app_label}.add_payment")
        return [*self.list_display, *(["link_to_booking"] if may_book else [])]

    @admin.display(description="bank transfer")
    def link_to_booking(self, payable: Payable) -> str:
        if not self.can_book(payable):
            return self.get_empty_value_display()
        url = reverse(f"admin:{self.opts.app_label}_payment_add")
        return format_html('<a href="{}?{}={}">Book a transfer</a>', url, self.opts.model_name, payable.pk)

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        return False


class BookingAdmin[Payable: Model, Payment: Model](IdempotentModelAdmin):
    """Adds the payment of the payable that staff have chosen. Nobody can delete a payment, which would reopen it."""

    add_form_template = "bookshop/booking.html"

    payable_model: type[Payable]
    """The payment's field that leads to this model has the model's name."""

    booked_by_hand: Q
    """Finds the payments that this form has added."""

    booking_title = "Book a bank transfer"

    def list_facts(self, payable: Payable) -> Sequence[tuple[str, object]]:
        """Return the labels and values that staff must see before they book."""
        raise NotImplementedError

    def describe_booking(self, payment: Payment) -> str:
        raise NotImplementedError

    @property
    def payable_admin(self) -> PayableAdmin[Payable]:
        return cast("PayableAdmin[Payable]", self.admin_site.get_model_admin(self.payable_model))

    @property
    def payable_field(self) -> str:
        return self.payable_model.__name__.lower()

    def find_payable(self, request: HttpRequest) -> Payable | None:
        """A form that comes back with errors shows the payable that it has sent, whatever its URL names."""
        sent = request.POST if request.method == "POST" else request.GET
        payables: QuerySet[Payable] = self.payable_admin.get_queryset(request)
        try:
            return forms.ModelChoiceField(payables).to_python(sent.get(self.payable_field))
        except ValidationError:
            return None

    def has_add_permission(self, request: HttpRequest) -> bool:
        return super().has_add_permission(request) and self.payable_admin.has_view_permission(request)

    def has_delete_permission(self, request: HttpRequest, obj: Payment | None = None) -> bool:
        return False

    def get_form(self, request: HttpRequest, obj: Payment | None = None, change: bool = False, **kwargs: Any) -> Any:
        """Hide the payable's id, so that staff book the one whose facts they see."""
        return super().get_form(request, obj, change, widgets={self.payable_field: forms.HiddenInput}, **kwargs)

    def add_view(
        self, request: HttpRequest, form_url: str = "", extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        if not self.has_add_permission(request):
            raise PermissionDenied
        unpaid = reverse(f"admin:{self.opts.app_label}_{self.payable_field}_changelist", query={"paid": "no"})
        payable = self.find_payable(request)
        if payable is None and request.method != "POST":
            text = f"Find the {self.payable_field}, and choose “Book a transfer” in its row."
            self.message_user(request, text, messages.INFO)
            return redirect(unpaid)
        context = {
            "title": self.booking_title,
            "facts": self.list_facts(payable) if payable else [],
            "can_book": payable is not None and self.payable_admin.can_book(payable),
            "unpaid": unpaid,
        }
        return super().add_view(request, form_url, context | (extra_context or {}))

    def response_add(self, request: HttpRequest, obj: Payment, post_url_continue: str | None = None) -> HttpResponse:
        """After a double click, the browser drops the first response and its message, but gets this redirect again."""
        return redirect(f"admin:{self.opts.app_label}_payment_booked", obj.pk)

    def get_urls(self) -> list[URLPattern]:
        view = self.admin_site.admin_view(self.report_booking)
        return [path("<int:pk>/booked/", view, name=f"{self.opts.app_label}_payment_booked"), *super().get_urls()]

    def report_booking(self, request: HttpRequest, pk: int) -> HttpResponse:
        if not self.has_add_permission(request):
            raise PermissionDenied
        payment = get_object_or_404(self.get_queryset(request).filter(self.booked_by_hand), pk=pk)
        self.message_user(request, self.describe_booking(payment), messages.SUCCESS)
        return self.response_post_save_add(request, payment)
