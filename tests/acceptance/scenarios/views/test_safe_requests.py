"""The mixin searches no plain GET for a key, unless authentication turns it into another method."""

import pytest
from django.contrib.auth.models import Group
from rest_framework.authentication import BaseAuthentication
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.keys import from_header

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


class Overriding(BaseAuthentication):
    def authenticate(self, request):
        request._request.method = request.query_params.get("method", "GET")


@pytest.mark.parametrize(("header", "finder"), [("Idempotency-Key", None), ("Delivery", from_header("Delivery"))])
@pytest.mark.parametrize(("method", "runs"), [("GET", 2), ("POST", 1)])
def test_a_get_with_a_key_is_protected_only_if_it_becomes_a_post(site, client, header, finder, method, runs):
    class Things(IdempotencyMixin, APIView):
        authentication_classes, permission_classes = (Overriding,), ()
        idempotency_policy = IdempotencyPolicy(key=finder, scope=lambda request: "somebody")

        def get(self, request):
            return Response(Group.objects.create(name=f"{Group.objects.count()}").name)

        post = get

    site.add(Things.as_view())
    statuses = [client.get(f"/things/?method={method}", headers={header: "a-key"}).status_code for _ in range(2)]
    assert (statuses, Group.objects.count()) == ([200, 200], runs)
