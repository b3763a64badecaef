"""Django's admin shows the refusals of ``receivers`` as messages, as Oscar's dashboard does by itself."""

from typing import Any

from django.contrib import admin, messages
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from oscar.apps.order import admin as order_admin
from oscar.apps.order.exceptions import InvalidPaymentEvent, InvalidShippingEvent
from oscar.apps.payment import admin as payment_admin

from .payments import STRIPE

admin.site.unregister(
    [payment_admin.Source, payment_admin.Transaction, order_admin.PaymentEvent, order_admin.ShippingEvent]
)


class RefusingAdmin(admin.ModelAdmin):  # type: ignore[type-arg]
    def changeform_view(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        try:
            return super().changeform_view(request, *args, **kwargs)
        except (InvalidPaymentEvent, InvalidShippingEvent) as error:
            self.message_user(request, str(error), messages.ERROR)
            return HttpResponseRedirect(request.get_full_path())


@admin.register(payment_admin.Source)
class SourceAdmin(RefusingAdmin, payment_admin.SourceAdmin):
    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[str]:
        """A transfer that staff book on the card's own source would not stop the capture."""
        if obj and obj.source_type.name == STRIPE:
            return ["order", "source_type", "currency", "amount_allocated", "amount_debited", "reference"]
        return []


@admin.register(payment_admin.Transaction)
class TransactionAdmin(RefusingAdmin, payment_admin.TransactionAdmin):
    pass


@admin.register(order_admin.PaymentEvent)
class PaymentEventAdmin(RefusingAdmin, order_admin.PaymentEventAdmin):
    pass


@admin.register(order_admin.ShippingEvent)
class ShippingEventAdmin(RefusingAdmin, order_admin.ShippingEventAdmin):
    pass
