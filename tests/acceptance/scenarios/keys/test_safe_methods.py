"""A GET to a protected view runs unpatched, unless it turns out to need protection."""

import json

import pytest
from django.core.handlers.wsgi import LimitedStream
from rest_framework.decorators import action
from rest_framework.response import Response
from rest_framework.views import APIView
from rest_framework.viewsets import ViewSet

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin, idempotent
from tests.acceptance.scenarios.site import assert_replays, effect, problem, rows

pytestmark = pytest.mark.usefixtures("committed")

VERIFIED = IdempotencyPolicy(verify=lambda request: False)


class Charges(APIView):
    def get(self, request):
        return Response()

    def post(self, request):
        effect()
        return Response(status=201)


class KeyInQuery(IdempotencyMixin):
    """Only the hook knows where the key is, so a request with one looks like any other at first."""

    def get_idempotency_policy(self):
        return IdempotencyPolicy(required=True, key=lambda request: request.GET.get("key"))


def get(site, query="", body=b""):
    return site.send(None, body, method="GET", to=f"/things/?{query}")


@pytest.mark.parametrize("mixin", [IdempotencyMixin, KeyInQuery])
@pytest.mark.parametrize("method", ["GET", "HEAD", "OPTIONS"])
def test_a_safe_request_finds_its_view_and_stream_as_without_the_mixin(site, mixin, method):
    seen = []

    class Plain(Charges):
        def get(self, request):
            seen.append((set(vars(self)), type(request._request._stream)))
            return Response()

        options = get

    site.add(Plain.as_view(), "plain")
    site.add(type("Protected", (mixin, Plain), {}).as_view(), "protected")
    for url in ("/plain/", "/protected/"):
        assert site.send(None, b"", method=method, to=url).status_code == 200
    assert seen[1] == (seen[0][0], LimitedStream)


class InAuthentication(KeyInQuery, Charges):
    def perform_authentication(self, request):
        request.method = "POST"


class AfterInitial(KeyInQuery, Charges):
    def initial(self, request):
        super().initial(request)
        request.method = "POST"


class OwnDispatch(Charges):
    def dispatch(self, request):
        super().dispatch(request)
        request.method = "POST"
        return super().dispatch(request)


class InDispatch(KeyInQuery, OwnDispatch):
    pass


@pytest.mark.parametrize("view", [InAuthentication, AfterInitial, InDispatch])
def test_a_get_that_becomes_a_post_is_protected(site, view):
    site.add(view.as_view())
    assert problem(get(site)) == "missing-key"
    first = get(site, "key=a-key")
    assert_replays(get(site, "key=a-key"), first)
    assert (first.status_code, rows()) == (201, 1)


def test_the_body_of_a_get_that_becomes_a_post_is_compared(site):
    class InBody(KeyInQuery, Charges):
        def perform_authentication(self, request):
            request.method = json.load(request.stream)["method"]

    site.add(InBody.as_view())
    assert get(site, "key=a-key", {"method": "POST", "amount": 1}).status_code == 201
    assert problem(get(site, "key=a-key", {"method": "POST", "amount": 2})) == "key-reused"


class Webhook(IdempotencyMixin, Charges):
    idempotency_policy = VERIFIED


class WebhookByCaller(IdempotencyMixin, Charges):
    def perform_authentication(self, request):
        self.idempotency_policy = VERIFIED


@pytest.mark.parametrize("view", [Webhook, WebhookByCaller])
def test_a_get_does_not_bypass_verify(site, view):
    site.add(view.as_view())
    assert problem(get(site)) == "method-not-allowed"


def test_a_decorated_action_also_serves_get(site):
    class Refunds(IdempotencyMixin, ViewSet):
        @action(detail=False, methods=["get", "post"])
        @idempotent(required=True)
        def refund(self, request):
            return Response()

    site.add(Refunds.as_view({"get": "refund", "post": "refund"}))
    assert get(site).status_code == 200
    assert problem(site.send(None)) == "missing-key"
