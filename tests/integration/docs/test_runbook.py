"""The recipes and commands of the runbook, as they are printed there."""

from __future__ import annotations

import re
import shlex
import sys
from io import StringIO
from types import ModuleType, SimpleNamespace
from unittest.mock import Mock

import pytest
from celery import shared_task
from django.core import mail
from django.core.management import CommandError, call_command, load_command_class
from rest_framework.test import APIRequestFactory, force_authenticate

from django_idempotency.operations import Declined
from example_project.payments import models
from example_project.payments.factories import OrderFactory
from example_project.payments.models import Order
from tests.support.bank import Bank
from tests.support.card_payments import let_time_pass
from tests.support.recipes import find_recipe
from tests.support.walkthrough import REPOSITORY

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed_on_server", "no_operations")]


@shared_task
def mail_result(order):
    mail.send_mail(Order.objects.get(pk=order).status, "", None, ["customer@example.com"])


class Shop:
    """The guide for any processor, with the runbook's changes to its orders."""

    def __init__(self, bank, monkeypatch):
        self.bank, self.monkeypatch = bank, monkeypatch
        self.order = OrderFactory.create()
        self.app = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", self.app)
        monkeypatch.setitem(sys.modules, "shop.models", models)
        monkeypatch.setitem(sys.modules, "shop.tasks", SimpleNamespace(mail_result=mail_result))
        for name in ("orders", "operations", "views", "jobs"):
            self.paste(name)
        exec(find_recipe("runbook.md", "# shop/orders.py"), vars(self.app.orders))

    def paste(self, name):
        module = ModuleType(f"shop.{name}")
        module.__package__ = "shop"
        code = find_recipe("processors.md", f"# shop/{name}.py")
        exec(code.replace('"shop.pay_order"', '"shop.pay"'), vars(module))  # as the runbook's commands call it
        setattr(self.app, name, module)
        self.monkeypatch.setitem(sys.modules, module.__name__, module)

    def pay(self, token="good", *, key="first"):
        request = APIRequestFactory().post("/", {"token": token}, format="json", headers={"Idempotency-Key": key})
        force_authenticate(request, self.order.owner)
        return self.app.views.pay_order(request, pk=self.order.pk).status_code

    def read_status(self):
        return Order.objects.get().status

    def count_charges(self):
        return len(self.bank.list_charges())


@pytest.fixture
def shop(committed_on_server, no_operations, settings, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with Bank() as bank:
        settings.PROCESSOR_URL, settings.PROCESSOR_KEY = f"http://{bank.address}", "secret"
        shop = Shop(bank, monkeypatch)
        with shop.app.operations.client:
            yield shop


def sweep_later():
    let_time_pass()
    call_command("idempotency", "sweep", stdout=StringIO())


def fail(*args, **kwargs):
    raise ConnectionError


@pytest.mark.parametrize(("card", "result", "status"), [("good", "paid", 201), ("declined", "open", 402)])
def test_the_customer_who_left_after_a_503_gets_one_mail_and_sees_the_result(shop, card, result, status):
    shop.bank.faults = ["lost answer"]
    assert [shop.pay(card), shop.pay(key="reloaded")] == [503, 409]
    assert (shop.read_status(), mail.outbox) == ("paying", [])

    sweep_later()
    assert [message.subject for message in mail.outbox] == [result]
    assert shop.pay(card) == status
    sweep_later()
    assert (len(mail.outbox), shop.read_status(), shop.count_charges()) == (1, result, int(result == "paid"))


@pytest.mark.parametrize(("ending", "result"), [("paid", "paid"), ("failed", "open")])
def test_the_customer_gets_one_mail_when_the_job_settles_a_pending_payment(shop, ending, result):
    assert (shop.pay("slow"), mail.outbox) == (202, [])
    shop.bank.payments[0]["status"] = ending
    for _ in range(2):
        shop.app.jobs.settle_payments()
    assert [message.subject for message in mail.outbox] == [result]


@pytest.mark.parametrize("broken", ["book", "send_mail"])
def test_a_failure_during_recovery_only_delays_the_mail(shop, monkeypatch, broken):
    shop.bank.faults = ["lost answer"]
    assert shop.pay() == 503
    with monkeypatch.context() as patch:
        patch.setattr(shop.app.orders if broken == "book" else mail, broken, fail)
        sweep_later()
    assert not mail.outbox
    sweep_later()
    assert ([message.subject for message in mail.outbox], shop.count_charges()) == (["paid"], 1)


def find_commands(start=""):
    page = (REPOSITORY / "docs/how-to/runbook.md").read_text(encoding="utf-8")
    commands = re.findall(f"python manage.py idempotency ({start}.*)", page)
    assert commands
    return [shlex.split(command) for command in commands]


def test_each_command_of_the_runbook_has_valid_options():
    parser = load_command_class("django_idempotency", "idempotency").create_parser("manage.py", "idempotency")
    for command in find_commands():
        assert parser.parse_args(command).subcommand == command[0]


def test_the_steps_for_a_bad_deployment_finish_a_payment_in_review(shop, monkeypatch, django_user_model):
    django_user_model.objects.create_superuser("YOUR_USERNAME")
    shop.bank.faults = ["lost answer"]
    assert shop.pay() == 503
    with monkeypatch.context() as faulty:
        faulty.setattr(shop.app.orders, "book", Mock(side_effect=Declined))
        with pytest.raises(CommandError, match="Needs review"):
            sweep_later()

    preview, resume = find_commands("resume --operation")
    for command, status in ((preview, "paying"), (resume, "paid")):
        call_command("idempotency", *command, stdout=StringIO())
        sweep_later()
        assert shop.read_status() == status
    assert shop.count_charges() == 1
