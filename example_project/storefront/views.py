import logging
from typing import Any

import stripe
from django.db import transaction
from django.utils import timezone
from rest_framework import permissions, serializers, viewsets
from rest_framework.decorators import action
from rest_framework.generics import get_object_or_404
from rest_framework.request import Request
from rest_framework.response import Response

from . import payments
from .cart import read_cart
from .models import Order, Payment

logger = logging.getLogger(__name__)


class PayRequest(serializers.Serializer[Any]):
    amount = serializers.IntegerField(help_text="The amount that the page has shown.")


class OrderViewSet(viewsets.ViewSet):
    permission_classes = (permissions.IsAuthenticated,)

    def lock_own_order(self) -> Order:
        return get_object_or_404(Order.objects.select_for_update(), pk=self.kwargs["pk"], owner=self.request.user)

    def create(self, request: Request) -> Response:
        """A double click leaves a second order, which stays unpaid. An idempotency key would prevent that too."""
        fields = {"owner": request.user, **read_cart(request.data)}
        order = Order.objects.create(**fields)
        return Response({"id": order.pk, "amount": order.amount}, status=201)

    @transaction.atomic
    def retrieve(self, request: Request, pk: str) -> Response:
        order = self.lock_own_order()
        try:
            intent = payments.refresh(order)
        except stripe.StripeError:
            logger.exception("%s is shown without its payment.", order)
            intent = None
        status, payment = order.status, None
        if status == "paying":
            payment = "unknown" if intent is None else intent.status
        return Response({"status": status, "payment": payment, "items": order.items, "amount": order.amount})

    @action(["POST"], detail=True)
    @transaction.atomic
    def pay(self, request: Request, pk: str) -> Response:
        shown = PayRequest(data=request.data)
        shown.is_valid(raise_exception=True)
        order = self.lock_own_order()
        intent = payments.refresh(order)
        status = order.status
        if status in ("paid", "canceled") or order.amount != shown.validated_data["amount"]:
            return Response({"detail": "This order is not open, or has another amount."}, status=409)
        if status == "open":
            if order.amount == 0:
                payments.begin(order)
                payments.book(order, 0)
                return Response({"client_secret": None})
            intent = payments.begin_in_browser(order)
        if intent is None or intent.status not in payments.WAITS_FOR_CUSTOMER or intent.amount != order.amount:
            return Response({"detail": "This order is being paid."}, status=409)
        Payment.objects.filter(order=order).update(tried_at=timezone.now())
        return Response({"client_secret": intent.client_secret}, status=202)

    def update(self, request: Request, pk: str) -> Response:
        return self.change(**read_cart(request.data))

    def destroy(self, request: Request, pk: str) -> Response:
        return self.change(is_canceled=True)

    @transaction.atomic
    def change(self, **fields: Any) -> Response:
        """Cancel the intent first. With a new amount on the same intent, an old tab would pay what it does not show."""
        order = self.lock_own_order()
        if order.is_invoice:
            return Response({"detail": "An invoice cannot be changed or canceled."}, status=409)
        payments.refresh(order, cancel=True)
        if order.status != "open":
            return Response({"detail": "This order is not open, or is being paid."}, status=409)
        Order.objects.filter(pk=order.pk).update(**fields)
        return Response(status=204)

    def handle_exception(self, exc: Exception) -> Response:
        if not isinstance(exc, stripe.StripeError):
            return super().handle_exception(exc)
        logger.error("A request to Stripe has failed.", exc_info=exc)
        if isinstance(exc, stripe.InvalidRequestError):  # A retry would fail too, as for an amount that is too small.
            return Response({"detail": "We cannot take this payment. Please contact us."}, status=422)
        return Response({"detail": "Please try again later."}, status=503)
