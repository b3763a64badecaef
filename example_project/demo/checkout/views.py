"""What the page needs beside the API: itself, a customer, what is on record, and a view that nothing protects."""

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
    """What is seen in place of a tab that is closed, which no script may do."""
    return FileResponse((_FOLDER / "closed.html").open("rb"))


def script(request: HttpRequest) -> FileResponse:
    return FileResponse((_FOLDER / "page.js").open("rb"))


@api_view(["POST"])
@authentication_classes([])
@permission_classes([])
def new_customer(request: Request) -> Response:
    """Each order has a customer of its own, so that their card shows what was taken for this order."""
    account = AccountFactory.create(name="Checkout", funds=0)
    return Response({"account": account.pk, "token": TokenFactory.create(user=account.owner).key})


@api_view(["POST"])
def pay_unprotected(request: Request) -> Response:
    """The payment of ``/api/card-payments/`` as it is written without this package: the same steps, and no key."""
    asked = CardPaymentRequest(data=request.data)
    asked.is_valid(raise_exception=True)
    account = get_object_or_404(Account.objects.owned_by(request.user), pk=asked.validated_data["account"])
    payment = cards.reserve(account.pk, asked.validated_data["amount"], reference=asked.validated_data["reference"])
    charge = authorise(str(payment.pk), asked.validated_data["card"], settings.PROCESSOR_TIMEOUT, key=str(uuid4()))
    return Response(CardPaymentSerializer(cards.record(payment.pk, charge)).data, status=201)


@api_view(["GET"])
def facts(request: Request, key: str) -> Response:
    """What the server has on record under a key, and what the card processor says it has taken from the customer."""
    payments = CardPayment.objects.filter(account__owner_id=request.user.pk)
    charges = [charge for payment in payments for charge in processor.look_up(reference=str(payment.pk))]
    taken = [charge["amount"] for charge in charges if charge["status"] == "succeeded"]
    record = IdempotencyKey.objects.filter(key=key).first()
    return Response({"record": _describe(record), "charges": len(taken), "taken": sum(taken)})


def _describe(record: IdempotencyKey | None) -> str:
    if record is None:
        return "none"
    if record.response_status is not None:
        return f"answered {record.response_status}"
    if record.held_reason:
        return "outcome unknown"
    gone = record.lease_expires_at is not None and record.lease_expires_at < timezone.now()
    return "worker gone" if gone else "running"
