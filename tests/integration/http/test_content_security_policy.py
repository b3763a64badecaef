"""A replay has the policy of its first response under Django's middleware for the Content Security Policy."""

import pytest
from django.http import HttpResponse, StreamingHttpResponse
from django.middleware.clickjacking import XFrameOptionsMiddleware
from django.middleware.csp import ContentSecurityPolicyMiddleware, get_nonce
from django.template import Context, Template
from django.test import RequestFactory
from django.utils.csp import CSP
from django.utils.decorators import method_decorator
from django.views.decorators.clickjacking import xframe_options_exempt
from django.views.decorators.csp import csp_override, csp_report_only_override
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]

POLICY = {"scope": lambda request: "shop", "endpoint": "order"}


@pytest.fixture(autouse=True)
def _policy(settings):
    settings.SECURE_CSP = {"script-src": [CSP.SELF, CSP.NONCE]}


def post(view, key="k"):
    serve = XFrameOptionsMiddleware(ContentSecurityPolicyMiddleware(view))
    return serve(RequestFactory().post("/", headers={"Idempotency-Key": key}))


def post_twice(view):
    first, retry = post(view), post(view)
    assert retry["Idempotent-Replayed"] == "true"
    return first, retry


def as_function(decorator):
    return idempotent_view(**POLICY)(decorator(lambda request: HttpResponse("done")))


def as_api_view(decorator):
    class Order(IdempotencyMixin, APIView):
        authentication_classes = permission_classes = ()
        idempotency_policy = IdempotencyPolicy(**POLICY)

        @method_decorator(decorator)
        def post(self, request):
            return Response("done")

    return Order.as_view()


def page(request):
    return HttpResponse(str(get_nonce(request)))


def stream(request):
    return StreamingHttpResponse(str(get_nonce(request)) for _ in range(1))


@pytest.mark.parametrize("respond", [page, stream])
def test_the_policy_of_a_replay_has_the_nonce_of_its_page(respond):
    view = idempotent_view(**POLICY)(respond)
    first, retry = post_twice(view)
    assert first[CSP.HEADER_ENFORCE] == retry[CSP.HEADER_ENFORCE] == f"script-src 'self' 'nonce-{retry.text}'"
    assert retry.text not in post(view, key="other")[CSP.HEADER_ENFORCE]


def test_a_replay_has_no_nonce_if_its_page_has_none():
    _, retry = post_twice(as_function(lambda view: view))
    assert retry[CSP.HEADER_ENFORCE] == "script-src 'self'"


@pytest.mark.parametrize("make_view", [as_function, as_api_view])
@pytest.mark.parametrize(
    ("decorator", "header", "value"),
    [
        (csp_override({"sandbox": True}), CSP.HEADER_ENFORCE, "sandbox"),
        (csp_override({}), CSP.HEADER_ENFORCE, None),
        (csp_report_only_override({"img-src": {"data:", CSP.SELF}}), CSP.HEADER_REPORT_ONLY, "img-src 'self' data:"),
        (xframe_options_exempt, "X-Frame-Options", None),
    ],
    ids=["sandbox", "off", "report-only", "frames"],
)
def test_a_replay_keeps_what_a_decorator_has_told_a_middleware(make_view, decorator, header, value):
    assert [each.get(header) for each in post_twice(make_view(decorator))] == [value, value]


def test_a_policy_that_cannot_be_recorded_does_not_fail_the_request():
    view = as_function(csp_override({"img-src": [object()]}))
    assert view(RequestFactory().post("/", headers={"Idempotency-Key": "k"})).status_code == 200


def test_the_script_of_the_browsable_api_has_the_nonce_of_its_page():
    template = Template("{% load idempotency %}{% idempotency_browsable_api %}")
    assert 'nonce="abc"' in template.render(Context({"csp_nonce": "abc"}))
    assert "nonce" not in template.render(Context())
