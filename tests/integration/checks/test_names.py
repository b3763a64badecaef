"""``check --deploy --database`` notices views and functions that have lost the name in their records."""

from __future__ import annotations

import pytest
from django.core.checks import run_checks
from django.http import JsonResponse
from django.urls import path

from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.testing import APIClient, Client
from example_project.payments.factories import AccountFactory
from tests.support.databases.keys import Keys, new_claim

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


def hints(deploy=True):
    messages = run_checks(tags=["database"], include_deployment_checks=deploy, databases=["default"])
    return "".join(each.hint for each in messages if each.id.endswith("W072"))


def pay(request):
    return JsonResponse({}, status=201)


def renamed(request):
    return pay(request)


def test_the_hint_for_a_renamed_view_brings_its_replays_back(settings):
    def deploy(view, **policy):
        protected = idempotent_view(scope=lambda request: "ann", **policy)(view)
        settings.ROOT_URLCONF = type("urls", (), {"urlpatterns": [path("pay/", protected)]})

    def send():
        return Client().post("/pay/", {}, content_type="application/json", headers={"Idempotency-Key": "order-7"})

    deploy(pay)
    send()
    assert not hints()
    deploy(renamed)
    assert f'endpoint="{__name__}.pay"' in hints()
    assert not hints(deploy=False)
    deploy(renamed, endpoint=f"{__name__}.pay")
    assert not hints()
    assert "Idempotent-Replayed" in send()


def test_a_moved_function_is_reported_until_it_has_its_former_name():
    Keys("default").sealed(new_claim(scope="everyone former.tasks.bill:RUN"))
    assert '@once(name="former.tasks.bill", ...)' in hints()
    once(key="{order}", name="former.tasks.bill")(lambda order: None)
    assert not hints()


def test_of_the_actions_of_a_viewset_only_a_renamed_one_is_reported():
    account, client = AccountFactory(funds=100_00), APIClient()
    client.force_authenticate(account.owner)
    body = {"account": account.pk, "amount": 42_00, "currency": "EUR"}
    assert client.post("/api/charges/", body, format="json").status_code == 201
    assert not hints()
    scope = IdempotencyKey.objects.get().scope
    Keys("default").sealed(new_claim(scope=scope.replace(":create:", ":settle:")))
    assert "Keep the name 'settle' for the action" in hints()
