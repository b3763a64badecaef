"""The recipes and commands of the runbook, as they are printed there."""

from __future__ import annotations

import re
import shlex
from io import StringIO
from unittest.mock import Mock

import pytest
from celery import shared_task
from django.core import mail
from django.core.management import CommandError, call_command, load_command_class
from rest_framework.response import Response
from rest_framework.test import APIRequestFactory, force_authenticate
from rest_framework.views import APIView

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Declined
from example_project.demo.processor import Fault
from example_project.payments import cards
from example_project.payments.factories import AccountFactory
from example_project.payments.models import CardPayment
from example_project.payments.operations import authorise
from tests.support.card_payments import assert_consistent, let_time_pass
from tests.support.recipes import run_recipe
from tests.support.walkthrough import REPOSITORY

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
            cancel=lambda payment, charge: cards.cancel(payment, charge, CardPayment.Status.DECLINED),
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


def find_commands(start=""):
    page = (REPOSITORY / "docs/how-to/runbook.md").read_text(encoding="utf-8")
    commands = re.findall(f"python manage.py idempotency ({start}.*)", page)
    assert commands
    return [shlex.split(command) for command in commands]


def test_each_command_of_the_runbook_has_valid_options():
    parser = load_command_class("django_idempotency", "idempotency").create_parser("manage.py", "idempotency")
    for command in find_commands():
        assert parser.parse_args(command).subcommand == command[0]


def test_the_steps_for_a_bad_deployment_finish_a_payment_in_review(control, monkeypatch, django_user_model):
    django_user_model.objects.create_superuser("YOUR_USERNAME")
    shop = Shop()
    control.plan(Fault.NO_ANSWER_AFTER_EFFECT)
    assert shop.pay() == 503
    with monkeypatch.context() as faulty:
        faulty.setattr(cards, "record", Mock(side_effect=Declined))
        with pytest.raises(CommandError, match="Needs review"):
            sweep_later()

    preview, resume = find_commands("resume --operation")
    for command, status in ((preview, "reserved"), (resume, "authorised")):
        call_command("idempotency", *command, stdout=StringIO())
        sweep_later()
        assert shop.read_statuses() == [status]
    assert_consistent(control)
