"""The recipes and commands of the runbook, as they are printed there."""

from __future__ import annotations

from io import StringIO

import pytest
from celery import shared_task
from django.core import mail
from django.core.management import call_command
from rest_framework.response import Response
from rest_framework.test import APIRequestFactory, force_authenticate
from rest_framework.views import APIView

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.models import IdempotencyKey
from example_project.demo.processor import Fault
from example_project.payments import cards
from example_project.payments.factories import AccountFactory
from example_project.payments.models import CardPayment
from example_project.payments.operations import authorise
from tests.support.card_payments import assert_consistent, let_time_pass
from tests.support.recipes import run_recipe

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed", "no_operations")]


@shared_task
def mail_result(payment):
    mail.send_mail(CardPayment.objects.get(pk=payment).status, "", None, ["customer@example.com"])


class Shop:
    """The recipes, on the books of the example project."""

    def __init__(self, card="good"):
        self.account = AccountFactory.create(funds=0)
        self.operation = run_recipe(
            "runbook.md",
            "def pay(",
            reserve=lambda account, amount, reference: str(cards.reserve(account, amount, reference=reference).pk),
            charge_card=lambda payment, key: authorise(payment, card, 5, key),
            book=lambda payment, charge: cards.record(payment, charge),  # noqa: PLW0108 - a test replaces it
            cancel=lambda payment, charge: cards.give_back(payment, charge, CardPayment.Status.DECLINED),
            mail_result=mail_result,
        ).pay

    def pay(self):
        shop = self

        class Pay(IdempotencyMixin, APIView):
            idempotency_policy = IdempotencyPolicy(mode=IdempotencyMode.PHASED)

            def post(self, request):
                answer = shop.operation(account=str(shop.account.pk), amount=500, reference="order-1")
                return Response(answer.data, status=answer.status)

        request = APIRequestFactory().post("/", {}, format="json", headers={"Idempotency-Key": str(self.account.pk)})
        force_authenticate(request, self.account.owner)
        return Pay.as_view()(request).status_code

    def read_statuses(self):
        return [payment["status"] for payment in look_up(self.account.owner).data]


def look_up(user):
    view = run_recipe("runbook.md", "def payments_of_order", Payment=CardPayment).payments_of_order
    request = APIRequestFactory().get("/")
    force_authenticate(request, user)
    return view(request, "order-1")


def sweep_later():
    let_time_pass()
    call_command("idempotency", "sweep", stdout=StringIO())


def fail(*args, **kwargs):
    raise ConnectionError


@pytest.mark.parametrize(("card", "result", "status"), [("good", "authorised", 201), ("declined", "declined", 402)])
def test_the_customer_who_left_after_a_503_gets_one_mail_and_can_look_the_result_up(control, card, result, status):
    shop = Shop(card)
    control.plan(Fault.NO_ANSWER_AFTER_EFFECT)
    assert shop.pay() == 503
    assert (shop.read_statuses(), mail.outbox) == (["reserved"], [])

    sweep_later()
    assert [message.subject for message in mail.outbox] == [result]
    assert shop.pay() == status
    sweep_later()
    assert len(mail.outbox) == 1

    IdempotencyKey.objects.all().delete()
    assert shop.read_statuses() == [result]
    assert_consistent(control)


@pytest.mark.parametrize("broken", [(cards, "record"), (mail, "send_mail")], ids=["booking", "mail server"])
def test_a_failure_during_recovery_only_delays_the_mail(control, monkeypatch, broken):
    shop = Shop()
    control.plan(Fault.NO_ANSWER_AFTER_EFFECT)
    assert shop.pay() == 503
    with monkeypatch.context() as patch:
        patch.setattr(*broken, fail)
        sweep_later()
    assert not mail.outbox
    sweep_later()
    assert [message.subject for message in mail.outbox] == ["authorised"]
    assert_consistent(control)


def test_nobody_else_can_look_a_payment_up(control):
    assert Shop().pay() == 201
    assert look_up(AccountFactory.create().owner).data == []
    assert look_up(None).status_code == 401
