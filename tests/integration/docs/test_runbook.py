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
from django_idempotency.operations import Declined
from example_project.demo.processor import Fault
from example_project.payments import orders
from example_project.payments.factories import OrderFactory
from example_project.payments.models import Order
from example_project.payments.operations import charge_order
from tests.support.card_payments import let_time_pass
from tests.support.recipes import run_recipe
from tests.support.walkthrough import REPOSITORY

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed", "no_operations")]


@shared_task
def mail_result(order):
    mail.send_mail(Order.objects.get(pk=order).status, "", None, ["customer@example.com"])


class Shop:
    """The recipe, on the orders and the processor of the example project."""

    def __init__(self, card="good"):
        self.card = card
        self.order = OrderFactory.create()
        self.operation = run_recipe(
            "runbook.md",
            "def pay(",
            orders=orders,
            charge_card=lambda amount, token, key: charge_order(str(self.order.pk), amount, token, 5, key),
            mail_result=mail_result,
        ).pay

    def pay(self, key="first"):
        shop = self

        class Pay(IdempotencyMixin, APIView):
            idempotency_policy = IdempotencyPolicy(mode=IdempotencyMode.PHASED)

            def post(self, request):
                answer = shop.operation(order=str(shop.order.pk), token=shop.card)
                return Response(answer.data, status=answer.status)

        headers = {"Idempotency-Key": f"{self.order.pk}-{key}"}
        request = APIRequestFactory().post("/", {}, format="json", headers=headers)
        force_authenticate(request, self.order.owner)
        return Pay.as_view()(request).status_code

    def read_status(self):
        return Order.objects.get().status

    def count_charges(self, control):
        return control.charges_by_reference()[str(self.order.pk)]


def sweep_later():
    let_time_pass()
    call_command("idempotency", "sweep", stdout=StringIO())


def fail(*args, **kwargs):
    raise ConnectionError


@pytest.mark.parametrize(("card", "result", "status"), [("good", "paid", 201), ("declined", "open", 402)])
def test_the_customer_who_left_after_a_503_gets_one_mail_and_sees_the_result(control, card, result, status):
    shop = Shop(card)
    control.plan(Fault.NO_ANSWER_AFTER_EFFECT)
    assert [shop.pay(), shop.pay(key="reloaded")] == [503, 409]
    assert (shop.read_status(), mail.outbox) == ("paying", [])

    sweep_later()
    assert [message.subject for message in mail.outbox] == [result]
    assert shop.pay() == status
    sweep_later()
    assert (len(mail.outbox), shop.read_status(), shop.count_charges(control)) == (1, result, int(result == "paid"))


@pytest.mark.parametrize("broken", [(orders, "book"), (mail, "send_mail")], ids=["booking", "mail server"])
def test_a_failure_during_recovery_only_delays_the_mail(control, monkeypatch, broken):
    shop = Shop()
    control.plan(Fault.NO_ANSWER_AFTER_EFFECT)
    assert shop.pay() == 503
    with monkeypatch.context() as patch:
        patch.setattr(*broken, fail)
        sweep_later()
    assert not mail.outbox
    sweep_later()
    assert ([message.subject for message in mail.outbox], shop.count_charges(control)) == (["paid"], 1)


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
        faulty.setattr(orders, "book", Mock(side_effect=Declined))
        with pytest.raises(CommandError, match="Needs review"):
            sweep_later()

    preview, resume = find_commands("resume --operation")
    for command, status in ((preview, "paying"), (resume, "paid")):
        call_command("idempotency", *command, stdout=StringIO())
        sweep_later()
        assert shop.read_status() == status
    assert shop.count_charges(control) == 1
