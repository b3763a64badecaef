"""The shop and the commands of the runbook."""

import re
import shlex
import sys
from io import StringIO
from types import ModuleType, SimpleNamespace

from celery import shared_task
from django.core import mail
from django.core.management import call_command
from rest_framework.test import APIRequestFactory, force_authenticate

from example_project.payments import models
from example_project.payments.factories import OrderFactory
from example_project.payments.models import Order
from tests.support.payments.card_payments import let_time_pass
from tests.support.repository.recipes import find_recipe
from tests.support.repository.walkthrough import REPOSITORY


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


def sweep_later():
    let_time_pass()
    call_command("idempotency", "sweep", stdout=StringIO())


def find_commands(start=""):
    page = (REPOSITORY / "docs/how-to/runbook.md").read_text(encoding="utf-8")
    commands = re.findall(f"python manage.py idempotency ({start}.*)", page)
    assert commands
    return [shlex.split(command) for command in commands]
