"""Requests show whether tenants may share keys. The code of a middleware does not."""

from __future__ import annotations

from dataclasses import replace
from uuid import uuid4

import pytest

from django_idempotency import FingerprintRules
from django_idempotency.http import idempotent_view
from django_idempotency.scopes import by_user_or_session

from .helpers import ProtectedView, plain_view

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


def reads_host(get_response):
    def middleware(request):
        if request.get_host() == "tenant.test":
            request.tenant = "acme"
        return get_response(request)

    return middleware


class TenantInScope(ProtectedView):
    def get_idempotency_scope(self, request, policy):
        return f"{request.get_host()}:{request.user.pk}"


class TenantInFingerprint(ProtectedView):
    def get_idempotency_fingerprint(self, request, policy):
        return replace(super().get_idempotency_fingerprint(request, policy), principal=request.get_host())


@pytest.fixture
def warnings_at(of_views, settings, client, django_user_model, caplog):
    settings.ALLOWED_HOSTS = [".test"]
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.reads_host"]
    client.force_login(django_user_model.objects.create(username="ann"))

    def post(view, *hosts):
        assert of_views(view) == []
        for host in hosts:
            assert client.post("/0/", headers={"Idempotency-Key": str(uuid4()), "Host": host}).status_code == 200
        return [message for message in caplog.messages if "W042" in message]

    return post


def test_aliases_of_a_host_cause_no_warning(warnings_at):
    assert warnings_at(ProtectedView.as_view(), "a.test", "www.a.test") == []


@pytest.mark.parametrize("scope", [None, by_user_or_session])
def test_requests_with_a_tenant_are_logged_once_with_the_way_out(warnings_at, scope):
    (warning,) = warnings_at(idempotent_view(scope=scope)(plain_view), "a.test", "tenant.test", "tenant.test")
    assert "plain_view:POST gets requests with request.tenant" in warning
    assert "IDEMPOTENCY['SCOPE']" in warning


def test_the_first_request_with_a_tenant_is_logged(warnings_at):
    (warning,) = warnings_at(ProtectedView.as_view(), "tenant.test")
    assert "with request.tenant" in warning


def test_keys_that_tell_tenants_apart_cause_no_warning(warnings_at):
    compares_host = idempotent_view(fingerprint=FingerprintRules(headers=["Host"]))(plain_view)
    for view in (TenantInScope.as_view(), TenantInFingerprint.as_view(), compares_host):
        assert warnings_at(view, "a.test", "b.test", "tenant.test") == []


def test_callers_without_a_user_are_served_at_several_hosts(warnings_at, client):
    client.logout()
    assert warnings_at(idempotent_view(scope=lambda request: request.get_host())(plain_view), "a.test", "b.test") == []


def test_silencing_the_check_silences_the_log(warnings_at, settings):
    settings.SILENCED_SYSTEM_CHECKS = ["django_idempotency.W042"]
    assert warnings_at(ProtectedView.as_view(), "a.test", "b.test", "tenant.test") == []
