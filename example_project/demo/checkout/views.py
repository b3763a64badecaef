"""The views of the checkout page, including a payment without protection."""

from __future__ import annotations

from pathlib import Path
from uuid import uuid4

from django.conf import settings
from django.http import FileResponse, HttpRequest
from django.shortcuts import get_object_or_404
from django.utils import timezone
from rest_framework.decorators import api_view, authentication_classes, permission_classes
from rest_framework.request import Request
from rest_framework.response import Response

from django_idempotency.models import IdempotencyKey

from ...payments import cards, processor
from ...payments.factories import AccountFactory, TokenFactory
from ...payments.models import Account, CardPayment
from ...payments.operations import authorise
from ...payments.serializers import CardPaymentRequest, CardPaymentSerializer

_FOLDER = Path(__file__).parent


def page(request: HttpRequest) -> FileResponse:
    return FileResponse((_FOLDER / "page.html").open("rb"))


def closed(request: HttpRequest) -> FileResponse:
    """Show a page that stands for a closed tab, because a script may not close the real one."""
    return FileResponse((_FOLDER / "closed.html").open("rb"))


def script(request: HttpRequest) -> FileResponse:
    return FileResponse((_FOLDER / "page.js").open("rb"))


@api_view(["POST"])
@authentication_classes([])
@permission_classes([])
def new_customer(request: Request) -> Response:
    """Create a customer for one order, so that all their charges belong to that order."""
    account = AccountFactory.create(name="Checkout", funds=0)
    return Response({"account": account.pk, "token": TokenFactory.create(user=account.owner).key})


@api_view(["POST"])
def pay_unprotected(request: Request) -> Response:
    """Take a card payment without django_idempotency. Do not copy this: a retry charges the card again."""
    serializer = CardPaymentRequest(data=request.data)
    serializer.is_valid(raise_exception=True)
    data = serializer.validated_data
    account = get_object_or_404(Account.objects.owned_by(request.user), pk=data["account"])
    payment = cards.reserve(account.pk, data["amount"], reference=data["reference"])
    charge = authorise(str(payment.pk), data["card"], settings.PROCESSOR_TIMEOUT, key=str(uuid4()))
    return Response(CardPaymentSerializer(cards.record(payment.pk, charge)).data, status=201)


@api_view(["GET"])
def facts(request: Request, key: str) -> Response:
    """Return the state of a key, and what the processor has charged the customer."""
    payments = CardPayment.objects.filter(account__owner_id=request.user.pk)
    charges = []
    for payment in payments:
        charges += processor.look_up(reference=str(payment.pk))
    amounts = [charge["amount"] for charge in charges if charge["status"] == "succeeded"]
    record = IdempotencyKey.objects.filter(key=key).first()
    return Response({"record": _describe(record), "charges": len(amounts), "taken": sum(amounts)})


def _describe(record: IdempotencyKey | None) -> str:
    if record is None:
        return "none"
    if record.response_status is not None:
        return f"answered {record.response_status}"
    if record.held_reason:
        return "outcome unknown"
    if record.lease_expires_at is not None and record.lease_expires_at < timezone.now():
        return "worker gone"
    return "running"
