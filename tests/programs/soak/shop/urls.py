from uuid import uuid4

from django.conf import settings
from django.db import transaction
from django.http import HttpResponse, JsonResponse
from django.urls import path

from django_idempotency import IdempotencyMode
from django_idempotency.http import idempotent_view

from .operations import book, charge, pay


def customer(request):
    return "customer"


@idempotent_view(scope=customer)
def order(request, intent):
    return JsonResponse(book(intent), status=201)


@idempotent_view(scope=customer, mode=IdempotencyMode.PHASED)
def payment(request, intent):
    answer = pay(intent=intent)
    return JsonResponse(answer.data, status=answer.status)


@transaction.atomic
def unprotected_order(request, intent):
    return JsonResponse(book(intent), status=201)


@transaction.atomic
def unprotected_payment(request, intent):
    return JsonResponse(book(intent, charge(intent, str(uuid4()))), status=201)


urlpatterns = [
    path("release", lambda request: HttpResponse(settings.RELEASE)),
    path("order/<intent>", order if settings.PROTECTED else unprotected_order),
    path("payment/<intent>", payment if settings.PROTECTED else unprotected_payment),
]
