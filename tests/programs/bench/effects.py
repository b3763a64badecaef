"""What the measured views do. This module also serves a process in which our app is not installed."""

from typing import Any

from django.db import transaction
from django.http.response import HttpResponseBase
from rest_framework import generics, serializers
from rest_framework.authentication import BaseAuthentication, SessionAuthentication
from rest_framework.parsers import JSONParser
from rest_framework.permissions import IsAuthenticated
from rest_framework.renderers import JSONRenderer
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.views import APIView

from .cases import WITH_LARGE_ANSWER, lines
from .models import Entry, Payment
from .shop import OrderSerializer, PriceListSerializer


class Caller:
    """A user that costs no query, so that the database sees the effect and what protects it."""

    pk = 5
    is_authenticated = True


class Authentication(BaseAuthentication):
    def authenticate(self, request: Request) -> tuple[Any, None]:
        return Caller(), None


class PaymentSerializer(serializers.ModelSerializer[Payment]):
    class Meta:
        model = Payment
        fields = ("id", "amount", "currency", "reference")


def pay(request: Request) -> Response:
    asked = PaymentSerializer(data=request.data)
    asked.is_valid(raise_exception=True)
    payment = asked.save()
    Entry(payment=payment, amount=payment.amount).save()
    if payment.reference == WITH_LARGE_ANSWER:
        return Response({**asked.data, "lines": lines(1_000_000)}, status=201)
    return Response(asked.data, status=201)


class View(APIView):
    authentication_classes = (Authentication,)
    permission_classes = (IsAuthenticated,)
    parser_classes = (JSONParser,)
    renderer_classes = (JSONRenderer,)


class Unprotected(View):
    def post(self, request: Request) -> HttpResponseBase:
        # Two rows that belong together want a transaction in any case; protection takes the place of this one.
        with transaction.atomic():
            return pay(request)


class TwoWrites(View):
    def post(self, request: Request) -> HttpResponseBase:
        return pay(request)


class OneBlockWithLogin(Unprotected):
    authentication_classes = (SessionAuthentication,)  # type: ignore[assignment]


class TenBlocks(View):
    def post(self, request: Request) -> HttpResponseBase:
        for _ in range(10):
            with transaction.atomic():
                payment = Payment.objects.create(**request.data)
        return Response({"id": payment.pk}, status=201)


class TwentyReads(View):
    def post(self, request: Request) -> HttpResponseBase:
        with transaction.atomic():
            payment = Payment.objects.create(**request.data)
            for _ in range(20):
                Payment.objects.get(pk=payment.pk)
        return Response({"id": payment.pk}, status=201)


class ManyWrites(View):
    def post(self, request: Request) -> HttpResponseBase:
        payment = Payment.objects.create(**request.data)
        for _ in range(20):
            Entry.objects.create(payment=payment, amount=1)
        return Response({"id": payment.pk}, status=201)


class ManyWritesInBlock(ManyWrites):
    def post(self, request: Request) -> HttpResponseBase:
        with transaction.atomic():
            return super().post(request)


class ManyWritesInContext(ManyWrites):
    def post(self, request: Request) -> HttpResponseBase:
        import pghistory

        with pghistory.context(reason="payment"):
            return super().post(request)


class Reading(TwoWrites):
    def get(self, request: Request) -> HttpResponseBase:
        return Response({"currencies": ["EUR"]})


class Orders(View, generics.CreateAPIView):
    serializer_class = OrderSerializer


class PriceList(View, generics.CreateAPIView):
    serializer_class = PriceListSerializer
