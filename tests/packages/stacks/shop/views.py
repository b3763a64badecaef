"""Views as a project has them before it installs this package. ``protect()`` adds the protection."""

from functools import reduce
from operator import or_

from django.contrib.auth import authenticate
from django.db import transaction
from django.http import HttpResponse, StreamingHttpResponse
from django.shortcuts import redirect
from rest_framework import exceptions, serializers, viewsets
from rest_framework.decorators import action
from rest_framework.response import Response
from rest_framework.reverse import reverse
from rest_framework.settings import api_settings

from .models import Order


class Declined(exceptions.APIException):
    status_code = 402


class OrderSerializer(serializers.ModelSerializer):
    class Meta:
        model = Order
        fields = ("id", "text", "amount_cents")


class OrderViewSet(viewsets.ModelViewSet):
    queryset = Order.objects.order_by("pk")
    serializer_class = OrderSerializer
    permission_classes = (reduce(or_, api_settings.DEFAULT_PERMISSION_CLASSES),)  # Each caller passes one of them.
    resource_name = "orders"

    def get_success_headers(self, data):
        return {"Location": reverse("order-detail", kwargs={"pk": data["id"]}, request=self.request)}

    def write(self, text="written"):
        return Order.objects.create(text=text)

    @action(["post"], detail=True)
    def cancel(self, request, **kwargs):
        order = self.get_object()
        order.text = "cancelled"
        order.save()
        return Response(self.get_serializer(self.get_object()).data)  # A cache must not return the row as it was.

    @action(["post"], detail=False)
    def upload(self, request, **kwargs):
        order = self.write(request.FILES["receipt"].read().decode())
        return Response(self.get_serializer(order).data, status=201)

    @action(["post"], detail=False)
    def returned(self, request, **kwargs):
        self.write()
        return Response({"decline_code": "no_funds"}, status=int(request.query_params["status"]))

    @action(["post"], detail=False)
    def raised(self, request, **kwargs):
        self.write()
        raise Declined

    @action(["post"], detail=False)
    def crash(self, request, **kwargs):
        self.write()
        raise ZeroDivisionError

    @action(["post"], detail=False)
    def hook(self, request, **kwargs):
        transaction.on_commit(self.write)
        return Response(status=202)

    @action(["post"], detail=False)
    def export(self, request, **kwargs):
        self.write()
        return StreamingHttpResponse(order.text for order in self.get_queryset())

    @action(["post"], detail=False)
    def payout(self, request, **kwargs):
        if not authenticate(request._request, username="ada", password=request.data["text"]):
            raise exceptions.PermissionDenied
        return Response(self.get_serializer(self.write()).data, status=201)


class PartViewSet(OrderViewSet):
    def perform_create(self, serializer):
        serializer.save(text=f"part of {self.kwargs['order_pk']}")


def order_page(request):
    order = Order.objects.create(text=request.POST["text"])
    response = redirect(f"/thanks/{order.pk}/")
    response.set_cookie("last_order", order.pk)
    return response


def payout_page(request):
    if not authenticate(request, username="ada", password=request.POST["text"]):
        return HttpResponse("Wrong password", status=403)
    return order_page(request)
