"""Signatures that need a library, and signed webhooks in Django Ninja."""

import json
from base64 import b64encode

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from ninja import NinjaAPI

from django_idempotency.core.policy import PolicyError
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_header
from django_idempotency.ninja import idempotent
from django_idempotency.signatures import GitHubSignature, ShopifySignature, StandardWebhooksSignature, StripeSignature
from django_idempotency.testing import RetrySafety
from tests.packages.extras.ninja.ninjas import view_of
from tests.support.repository.recipes import run_recipe
from tests.support.sites.receivers import WRONG, ReceiverTests, deliver, handle, route, signed_policy

pytestmark = pytest.mark.full

NEW, OLD, OTHER = ("whsec_" + b64encode(letter * 24).decode() for letter in (b"a", b"b", b"c"))
each_provider = pytest.mark.parametrize(
    "cls", [GitHubSignature, ShopifySignature, StandardWebhooksSignature, StripeSignature]
)


@pytest.mark.django_db
class TestNinjaReceiver(ReceiverTests):
    @pytest.fixture(params=["sync", "async"])
    def serve(self, request, settings):
        def receive(request):
            return handle()

        async def receive_async(request):
            return await sync_to_async(handle)()

        def serve(policy, **fields):
            api, function = NinjaAPI(), receive if request.param == "sync" else receive_async
            api.api_operation(["GET", "POST", "PUT", "PATCH", "DELETE"], "/")(idempotent(policy, **fields)(function))
            route(settings, view_of(api, function.__name__))

        return serve


def test_the_recipe_for_ninja_handles_a_signed_event_once(db, settings):
    api, events = NinjaAPI(auth=lambda request: None), []

    @api.post("/webhook/", auth=None)
    @idempotent(signed_policy())
    def receive_event(request):
        events.append(json.loads(request.body))

    route(settings, view_of(api, "receive_event"))
    assert (deliver(by=WRONG), deliver(), deliver(), events) == (403, 200, "replay", [{"id": "evt_1"}])


@each_provider
def test_each_of_several_secrets_is_accepted_and_none_is_shown(rf, cls):
    signature, body = cls(NEW, OLD), "Grüße, which are no JSON"
    requests = (rf.post("/", body, "text/plain", headers=cls(secret).sign(body)) for secret in (NEW, OLD, OTHER))
    assert [*map(signature, requests)] == [True, True, False]
    assert NEW not in repr([signature, signature.sign, signed_policy(verify=signature)])


@each_provider
def test_a_malformed_header_or_a_changed_body_is_refused_without_an_error(rf, cls):
    signature = cls(NEW)
    headers = signature.sign("{}")
    for name in headers:
        for value in ("", "ü", "v1", "v1,ü", "t=1,v1=ü", "t=,v1=", "t", "nan", "9" * 5000):
            assert signature(rf.post("/", "{}", "text/plain", headers=headers | {name: value})) is False
    for body in (b"", b"{} ", b"\xff"):
        assert signature(rf.post("/", body, "text/plain", headers=headers)) is False


def test_a_standard_secret_that_is_empty_malformed_or_public_is_refused():
    for secret in ("whsec_", "whsec_!!!", "whsec_a", NEW.replace("whsec", "whpk")):
        with pytest.raises(PolicyError, match="Base64"):
            StandardWebhooksSignature(secret)


def test_retry_safety_sends_each_attempt_under_the_id_that_sign_has_chosen(db, settings):
    signature = StandardWebhooksSignature(NEW)
    route(settings, idempotent_view(signed_policy(verify=signature, key=from_header("webhook-id")))(handle))
    report = RetrySafety().check("/webhook/", {"a": 1}, sign=signature.sign, effects=Group.objects.count, at_once=1)
    assert "signature of another body: 403. Effects: 1" in str(report)


def test_the_recipe_for_signing_in_tests_passes(transactional_db, own_flush, settings, client):
    settings.SHOPIFY_CLIENT_SECRET = NEW
    view = run_recipe("webhooks.md", "def receive_event", handle=handle)
    route(settings, view.receive_event)
    recipe = run_recipe("webhooks.md", "sign=sign", Reward=Group, signature=view.signature)
    recipe.test_an_event_is_handled_once(None, RetrySafety())
    headers = view.signature.sign("{}", {"X-Shopify-Webhook-Id": "event-2"})
    assert client.post("/webhook/", "{}", content_type="application/json", headers=headers).status_code == 200


def test_retry_safety_signs_for_stripe(transactional_db, own_flush, settings):
    signature = StripeSignature(NEW)
    route(settings, idempotent_view(signed_policy(verify=signature))(handle))
    RetrySafety().check("/webhook/", {"id": "evt_1"}, sign=signature.sign, effects=Group.objects.count)
