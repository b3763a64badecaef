"""Without ENCRYPTION_KEYS, no new operation stores a parameter that has the name of a secret."""

import json
import logging
from dataclasses import dataclass
from types import MappingProxyType, ModuleType
from typing import NamedTuple

import pytest
from celery import Celery
from django.db import connection
from django.http import HttpResponse, QueryDict
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import path
from rest_framework.decorators import api_view, permission_classes
from rest_framework.response import Response

from django_idempotency import IdempotencyMode, register_type
from django_idempotency.awaiting import acall
from django_idempotency.celery_tasks import IdempotentTask
from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.drf import idempotent
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import NotStorable, operation
from django_idempotency.recovery.sweeping import SweepOutcome

SECRET = "planted-value"
POLICY = {"mode": IdempotencyMode.PHASED, "scope": lambda request: "ann", "endpoint": "shop.pay"}


@dataclass
class Card:
    cvv: str


@dataclass
class RegisteredCard:
    cvv: str


class CardTuple(NamedTuple):
    cvv: str


class CardOfSdk:
    def to_dict(self):
        return {"cvv": SECRET}


@pytest.fixture
def pay(workshop):
    def pay(op, **given):
        op.call("charge", workshop.send("charge"))
        return op.finish(lambda: workshop.effect("paid", given))

    return workshop.declare(pay, downstream_takes_keys=True)


@pytest.mark.wide
def test_the_usual_spellings_are_refused(workshop, pay, subtests):
    passwords = ("password", "PASSWORD", "newPassword", "password1", "password_confirmation", "pin")
    cards = ("cvv", "CVV2", "card_cvc", "securityCode", "card_number", "cardNumber", "Card-Number", "card[number]")
    for name in (*passwords, *cards):
        with subtests.test(name), pytest.raises(NotStorable, match="ENCRYPTION_KEYS") as raised:
            workshop.run(pay, **{name: SECRET})
        assert repr(name) in str(raised.value)
    assert (workshop.sent, workshop.record(pay)) == ([], None)


@pytest.mark.wide
def test_a_field_is_found_in_each_kind_of_value(workshop, pay, own_types, subtests):
    pydantic = pytest.importorskip("pydantic")
    register_type(RegisteredCard, "tests.card_with_cvv")
    values = [
        {"cvv": SECRET},
        {1: None, "cvv": SECRET},
        {SECRET: [({"cvv": SECRET},)]},
        MappingProxyType({"cvv": SECRET}),
        QueryDict(f"cvv={SECRET}"),
        Card(SECRET),
        RegisteredCard(SECRET),
        CardTuple(SECRET),
        CardOfSdk(),
        pydantic.create_model("Model", cvv=(str, ...))(cvv=SECRET),
    ]
    for value in values:
        with subtests.test(type(value).__name__):
            with pytest.raises(NotStorable, match="'cvv'") as raised:
                workshop.run(pay, source=value)
            assert SECRET not in str(raised.value)
    with pytest.raises(NotStorable, match=r"'card\.number'"):
        workshop.run(pay, card={"number": SECRET})
    with pytest.raises(NotStorable, match=r"'cards\.number'") as raised:
        workshop.run(pay, cards=[{"number": SECRET}])
    assert raised.value.status == 400


def test_a_token_and_what_only_describes_a_secret_are_stored(workshop, pay):
    given = {"token": "tok_1", "has_password": True, "card": {"cvc_check": "pass"}, "order": {"number": "password"}}
    assert workshop.run(pay, **given).data == given


@pytest.mark.wide
@pytest.mark.parametrize("finisher", ["retry", "sweeper"])
def test_an_operation_that_has_begun_finishes(workshop, monkeypatch, finisher):
    answers = [TimeoutError(), "yes"]

    def pay(op, *, cvv):
        op.call("charge", workshop.send("charge", answers.pop(0)))
        return op.finish(lambda: workshop.effect(cvv))

    declared = workshop.declare(pay, downstream_takes_keys=True)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("django_idempotency.operations.run.refuse_secret", lambda *_: None)
        with pytest.raises(OutcomeUnknown):
            workshop.run(declared, cvv=SECRET)
    workshop.lapse()
    if finisher == "retry":
        workshop.run(declared, cvv=SECRET)
    else:
        assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert workshop.effects == [SECRET]


def post_to(view, settings):
    settings.ROOT_URLCONF = ModuleType("urls")
    settings.ROOT_URLCONF.urlpatterns = [path("", view)]
    response = Client().post("/", {"cvv": SECRET}, "application/json", headers={"Idempotency-Key": "k"})
    if response.status_code == 400:
        raise NotStorable(response.json()["detail"])  # As the other ways of starting do.


def by_view(pay, settings):
    return post_to(
        idempotent_view(**POLICY)(lambda request: HttpResponse(pay(**json.loads(request.body)).data)), settings
    )


def by_async_view(pay, settings):
    async def view(request):
        return HttpResponse((await acall(pay, **json.loads(request.body))).data)

    return post_to(idempotent_view(**POLICY)(view), settings)


def by_rest_framework(pay, settings):
    @idempotent(**POLICY)
    @api_view(["POST"])
    @permission_classes([])
    def view(request):
        return Response(pay(**request.data).data)

    return post_to(view, settings)


def by_once(pay, settings):
    return once(key=lambda **_: "k")(pay)(cvv=SECRET)


def by_task(pay, settings):
    with Celery(set_as_current=False, fixups=[]) as app:
        task = app.task(base=IdempotentTask, shared=False)(once(key=lambda **_: "k")(pay))
        return task.apply(kwargs={"cvv": SECRET}).get()


@pytest.mark.usefixtures("any_alias", "committed_on_server", "no_operations")
@pytest.mark.parametrize(
    "start",
    [
        by_view,
        *(pytest.param(each, marks=pytest.mark.wide) for each in (by_async_view, by_rest_framework, by_once, by_task)),
    ],
)
def test_a_refused_operation_leaves_nothing_and_runs_once_it_is_encrypted(settings, caplog, start):
    runs = []

    @operation(f"secret_names.{start.__name__}")
    def pay(op, *, cvv):
        op.phase("reserve", lambda: runs.append(cvv))
        return op.finish(lambda: "paid")

    caplog.set_level(logging.DEBUG, "django_idempotency")
    with CaptureQueriesContext(connection) as queries, pytest.raises(NotStorable, match="'cvv'"):
        start(pay, settings)
    assert (runs, IdempotencyKey.objects.count()) == ([], 0)
    assert "is released" in caplog.text
    assert SECRET not in caplog.text + str(queries.captured_queries)

    settings.IDEMPOTENCY = {"ENCRYPTION_KEYS": ["k" * 32]}
    start(pay, settings)
    assert runs == [SECRET]
