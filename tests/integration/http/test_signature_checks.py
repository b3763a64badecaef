"""A policy verifies each request before its view runs or a response is replayed."""

import sys
from contextlib import suppress
from io import StringIO

import pytest
from asgiref.sync import sync_to_async
from django.contrib import admin
from django.contrib.auth.models import Group
from django.core.management import CommandError, call_command
from django.urls import path, reverse
from django.views import View
from django.views.debug import ExceptionReporter
from django.views.decorators.csrf import csrf_exempt
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import FingerprintRules, IdempotencyPolicy
from django_idempotency.conf import current
from django_idempotency.core.policy import PolicyError, build_policy
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.http import idempotent_view
from django_idempotency.http.openapi import PROBLEM, with_contract
from django_idempotency.keys import from_body
from django_idempotency.signatures import GitHubSignature, StripeSignature
from django_idempotency.testing import RetrySafety
from django_idempotency.webhooks import webhook_policy
from tests.support.sites.receivers import (
    SECRET,
    SIGNATURE,
    WRONG,
    ReceiverTests,
    deliver,
    handle,
    route,
    send,
    signed_policy,
)

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


class PlainView(View):
    get = post = put = patch = delete = handle


class RestView(IdempotencyMixin, APIView):
    authentication_classes = permission_classes = ()
    get = post = put = patch = delete = handle


async def handle_async(request):
    return await sync_to_async(handle)()


def with_decorated_handlers(policy, **fields):
    class Decorated(RestView):
        post = put = patch = delete = idempotent(policy, **fields)(handle)

    Decorated.get = Decorated.post  # as an @action with several methods has it
    return Decorated.as_view()


VIEWS = {
    "function": lambda policy, **fields: idempotent_view(policy, **fields)(handle),
    "async": lambda policy, **fields: idempotent_view(policy, **fields)(handle_async),
    "class": lambda policy, **fields: idempotent_view(policy, **fields)(type("Events", (PlainView,), {})).as_view(),
    "mixin": lambda policy, **fields: RestView.as_view(idempotency_policy=build_policy(policy, fields)),
    "handler": with_decorated_handlers,
}


class TestReceiver(ReceiverTests):
    @pytest.fixture(params=[pytest.param(name, marks=[pytest.mark.full] * (name != "function")) for name in VIEWS])
    def serve(self, request, settings):
        return lambda policy, **fields: route(settings, VIEWS[request.param](policy, **fields))


@pytest.mark.parametrize("chosen", [None, IdempotencyPolicy(required=False)], ids=["none", "another"])
def test_get_idempotency_policy_cannot_remove_the_verification(settings, chosen):
    class Events(RestView):
        idempotency_policy = signed_policy()

        def get_idempotency_policy(self):
            return chosen

    route(settings, Events.as_view())
    assert (deliver(by=WRONG), deliver(method="PUT"), deliver()) == (403, 405, 200)


def test_a_handler_with_its_own_policy_keeps_the_verification_of_the_one_that_it_overrides(settings):
    class Parent(RestView):
        post = idempotent(signed_policy())(handle)

    class Child(Parent):
        @idempotent(required=False)
        def post(self, request):
            return super().post(request)

    route(settings, Child.as_view())
    assert (deliver(by=WRONG), deliver(), deliver(by=None, method="GET")) == (403, 200, 200)


def test_a_dispatch_that_skips_the_mixin_does_not_run_an_unverified_request(settings):
    class Events(RestView):
        idempotency_policy = signed_policy()
        dispatch = APIView.dispatch

    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    route(settings, Events.as_view())
    assert (deliver(by=WRONG), Group.objects.count()) == (500, 0)


def test_a_body_that_a_permission_has_parsed_is_still_verified(settings):
    class Events(RestView):
        idempotency_policy = signed_policy(key=None, required=False)

        def check_permissions(self, request):
            assert request.data

    route(settings, Events.as_view())
    assert (deliver(by=WRONG), deliver()) == (403, 200)


def test_the_recipe_for_the_rest_framework_handles_a_signed_event_once(settings):
    events = []

    class EventView(IdempotencyMixin, APIView):
        authentication_classes = ()
        permission_classes = ()
        idempotency_policy = signed_policy()

        def post(self, request):
            events.append(request.data)
            return Response()

    route(settings, EventView.as_view())
    assert (deliver(by=WRONG), deliver(), deliver(), events) == (403, 200, "replay", [{"id": "evt_1"}])


def test_a_webhook_policy_must_say_who_checks_the_sender():
    with pytest.raises(ValueError, match="verify='elsewhere'"):
        webhook_policy("acme", key=from_body("id"))
    for mistake in (None, False, "", "whsec_1"):
        with pytest.raises(ValueError, match="must be a callable"):
            webhook_policy("acme", verify=mistake)


def test_a_webhook_that_is_verified_elsewhere_handles_an_event_once(settings):
    route(settings, csrf_exempt(idempotent_view(signed_policy(verify="elsewhere"))(handle)))
    assert (deliver(by=None), deliver(by=None)) == (200, "replay")


@pytest.mark.parametrize("template", ["{}:paid", "paid-{}", "shop_{}_paid", "('paid', {})"])
def test_events_that_lack_a_part_of_their_key_are_refused_and_not_skipped(settings, template):
    policy = signed_policy(key=lambda request: template.format(from_body("id")(request)))
    route(settings, idempotent_view(policy)(handle))
    assert [deliver(event) for event in (None, None, "evt_1", "Nonesuch", "none")] == [400, 400, 200, 200, 200]
    assert "missing value" in send(None).json()["detail"]


def test_the_key_of_a_method_is_refused_if_a_part_is_missing_or_empty(settings):
    class Events(IdempotencyMixin, APIView):
        idempotency_policy = signed_policy()
        authentication_classes = permission_classes = ()
        post = handle

        def get_idempotency_key(self, request, policy):
            return f"{request.data['id']}:paid"

    route(settings, Events.as_view())
    assert [deliver(event) for event in (None, "", "evt_1")] == [400, 400, 200]


def test_an_id_that_the_provider_has_chosen_may_have_any_parts(settings):
    route(settings, idempotent_view(signed_policy())(handle))
    assert deliver("evt_1:None") == 200


def test_only_a_verified_webhook_is_exempt_from_csrf_and_login(settings):
    for policy in (webhook_policy("acme", verify="elsewhere"), IdempotencyPolicy(verify=SIGNATURE)):
        route(settings, idempotent_view(policy)(handle))
        assert b"CSRF" in send().content
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.contrib.auth.middleware.LoginRequiredMiddleware"]
    route(settings, idempotent_view(signed_policy())(handle))
    assert deliver() == 200


def test_a_body_above_the_limit_of_django_gets_400(settings):
    settings.DATA_UPLOAD_MAX_MEMORY_SIZE = 5
    route(settings, idempotent_view(signed_policy())(handle))
    assert deliver() == 400


@pytest.mark.parametrize("is_webhook", [True, False])
def test_status_and_the_dashboard_blame_a_client_only_outside_webhooks(settings, admin_client, is_webhook):
    ordinary = IdempotencyPolicy(key=from_body("id"), scope=lambda _: "a", fingerprint=FingerprintRules(exclude=["id"]))
    policy = webhook_policy("acme", key=from_body("id"), verify="elsewhere") if is_webhook else ordinary
    route(settings, csrf_exempt(idempotent_view(policy)(handle)))
    settings.ROOT_URLCONF.urlpatterns.append(path("admin/", admin.site.urls))
    assert {deliver(f"evt_{number}") for number in range(10)} == {200}
    with suppress(CommandError):
        call_command("idempotency", "status", stdout=(status := StringIO()))
    dashboard = admin_client.get(reverse("admin:django_idempotency_idempotencykey_dashboard") + "?signs")
    for text in (status.getvalue(), dashboard.text):
        assert ("9 of the last 10 records repeat" in text) is not is_webhook


def test_the_schema_has_403_only_with_verify():
    policies = map(current().resolve, (signed_policy(), webhook_policy("acme", verify="elsewhere")))
    assert ["403" in with_contract({}, each, PROBLEM)["responses"] for each in policies] == [True, False]


def test_retry_safety_fails_if_a_wrong_signature_is_accepted(settings):
    route(settings, idempotent_view(signed_policy(verify=lambda request: True))(handle))
    with pytest.raises(AssertionError, match="signature was not refused"):
        RetrySafety().check("/webhook/", {"id": "evt_1"}, sign=SIGNATURE.sign, effects=Group.objects.count, at_once=1)


def test_the_signature_of_github_is_that_of_its_published_example():
    (signature,) = GitHubSignature("It's a Secret to Everybody").sign("Hello, World!").values()
    assert signature == "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17"


def test_an_empty_secret_is_refused_without_showing_the_others():
    for secrets in ((), ("",), (None,), (SECRET, " \n"), ([SECRET],)):
        with pytest.raises(PolicyError, match="non-empty") as raised:
            GitHubSignature(*secrets)
        frames = ExceptionReporter(None, raised.type, raised.value, raised.tb.tb_next).get_traceback_frames()
        assert SECRET not in str([raised.value, *(each["vars"] for each in frames)])


def test_verify_must_be_a_function_of_the_request():
    for verify in (None, SECRET, GitHubSignature):
        with pytest.raises(PolicyError, match="verify must be a callable") as raised:
            idempotent_view(signed_policy(), verify=verify)
        assert SECRET not in str(raised.value)


def test_a_missing_library_names_its_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "stripe", None)
    with pytest.raises(PolicyError, match='extra "stripe"'):
        StripeSignature(SECRET)
