"""The tests that the guide for tests shows, run as they are printed there. A group stands for an order."""

from uuid import uuid4

import pytest
from django.contrib.auth.models import Group
from django.urls import path
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency.drf import IdempotencyMixin
from tests.support.repository.recipes import run_recipe

pytest_plugins = run_recipe("testing.md", "pytest_plugins").pytest_plugins
pytestmark = [pytest.mark.usefixtures("own_flush"), pytest.mark.urls(__name__)]


class Orders(IdempotencyMixin, APIView):
    def post(self, request):
        order = Group.objects.create(name=f"{request.data['product']} {uuid4()}")
        return Response({"id": order.pk}, status=201)


urlpatterns = [path("api/orders/", Orders.as_view())]

guide = run_recipe("testing.md", "class OrderTests", Order=Group)


def test_ordering_is_safe_to_retry(retry_safety):
    guide.test_ordering_is_safe_to_retry(retry_safety)


class OrderTests(guide.OrderTests):
    pass
