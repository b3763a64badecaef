import json
import logging
from typing import Any

from django.conf import settings
from django.db.models import Q
from django.http import HttpRequest, HttpResponse

from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body
from django_idempotency.signatures import StripeSignature
from django_idempotency.webhooks import webhook_policy

from . import payments
from .account import STRIPE
from .models import Payment
from .reversals import record_reversals

logger = logging.getLogger(__name__)


@idempotent_view(webhook_policy("stripe", key=from_body("id"), verify=StripeSignature(settings.STRIPE_WEBHOOK_SECRET)))
def stripe_event(request: HttpRequest) -> HttpResponse:
    """Events come late, twice and in any order, so this takes an id from each, and asks Stripe for the rest."""
    event = json.loads(request.body)
    STRIPE.answer(event)  # It continues an operation, such as a refund, that waits for this event.
    if event["type"] == "payment_intent.succeeded":
        record_success(event["data"]["object"])
    elif event["type"].startswith(("refund.", "charge.dispute.")):
        payment = Payment.objects.filter(intent=event["data"]["object"]["payment_intent"]).first()
        if payment is not None:
            record_reversals(payment)
    return HttpResponse()


def record_success(intent: dict[str, Any]) -> None:
    order_id = intent["metadata"].get("shop_order", "")
    if not order_id.isdecimal():  # Another app has made this intent.
        return
    is_charging_a_saved_card = Q(intent="", status="paying")  # Its operation books it.
    payment = Payment.objects.filter(Q(intent=intent["id"]) | is_charging_a_saved_card, order=order_id).first()
    if payment is None:
        logger.error("The intent %s has succeeded, but no order has it.", intent["id"])
    else:
        payments.refresh(payments.lock_order(payment.order_id))
