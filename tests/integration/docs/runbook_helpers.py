"""The shop and the commands of the runbook."""

import re
import shlex
from io import StringIO

from celery import shared_task
from django.core import mail
from django.core.management import call_command
from django.db import transaction
from rest_framework.test import APIClient

from django_idempotency.outbox import stage
from example_project.payments import orders
from example_project.payments.factories import OrderFactory
from example_project.payments.models import Order, Payment
from tests.support.payments.card_payments import let_time_pass
from tests.support.repository.walkthrough import REPOSITORY


@shared_task
def mail_result(order):
    mail.send_mail(Order.objects.get(pk=order).status, "", None, ["customer@example.com"])


@transaction.atomic
def reopen_and_tell(order, attempt):
    deleted, _ = Payment.objects.filter(order=orders.lock(order), attempt=attempt, status="paying").delete()
    if deleted:
        stage(mail_result, str(order))
    return {"status": "declined"}


class Shop:
    """The example's recipe for any processor, with the runbook's changes to its orders."""

    def __init__(self, bank, monkeypatch):
        self.bank = bank
        self.order = OrderFactory.create()
        fulfil = orders._fulfil

        def fulfil_and_tell(order, payment):
            fulfil(order, payment)
            stage(mail_result, str(order.pk))

        monkeypatch.setattr(orders, "_fulfil", fulfil_and_tell)
        monkeypatch.setattr(orders, "reopen", reopen_and_tell)

    def pay(self, card="good", *, key="first"):
        client = APIClient()
        client.force_authenticate(self.order.owner)
        url, body = f"/api/orders/{self.order.pk}/pay/", {"card": card, "amount": self.order.amount}
        return client.post(url, body, format="json", headers={"Idempotency-Key": key}).status_code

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
