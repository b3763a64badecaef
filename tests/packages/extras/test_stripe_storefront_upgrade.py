"""A copy of the storefront of 0.9.0, with its rows and its unfinished operations, is upgraded to today's."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.repository.releases import RELEASES, ROOT, export

from .checkout_stand_in import CheckoutStandIn

pytestmark = pytest.mark.full

SETTINGS = """
SECRET_KEY = "only-for-this-test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency"]
INSTALLED_APPS += ["example_project.storefront"]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": {database!r}}}}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
ROOT_URLCONF = "example_project.storefront.urls"
STRIPE_API_KEY, STRIPE_WEBHOOK_SECRET, STRIPE_URL = "sk_test_none", "whsec_none", {url!r}
CELERY_TASK_ALWAYS_EAGER = True
"""

START = """
import json
from contextlib import suppress
from datetime import date, timedelta
import django
django.setup()
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.db import connection
from django_idempotency import IdempotencyError
from django_idempotency.functions import once
from django_idempotency.testing import recover_operations
from example_project.storefront import models, refunds, saved_cards

def add_order(pk, status="open", **payment):
    owner, _ = User.objects.get_or_create(username="ann")
    order = models.Order.objects.create(pk=pk, owner=owner, items=[], amount=pk * 1000, status=status)
    if payment:
        models.Payment.objects.create(order=order, status=payment["as_"], intent=payment["intent"])

def migrate():
    call_command("migrate", verbosity=0)
"""


@pytest.fixture
def stripe():
    with CheckoutStandIn() as server:
        yield server


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    return export(RELEASES["0.9.0"], tmp_path_factory.mktemp("released"))


@pytest.fixture
def run(tmp_path, stripe):
    (tmp_path / "copied.py").write_text(SETTINGS.format(database=str(tmp_path / "shop.sqlite3"), url=stripe.url))
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "copied", "no_proxy": "127.0.0.1"}

    def run(code_base, script):
        """Return what the script leaves in ``result``."""
        command = [sys.executable, "-c", f"{START}\nresult = None\n{script}\nprint(json.dumps(result))"]
        paths = {"PYTHONPATH": os.pathsep.join([str(code_base), str(tmp_path)])}
        ended = subprocess.run(
            command, cwd=tmp_path, env=environment | paths, capture_output=True, text=True, check=False
        )
        assert ended.returncode == 0, ended.stderr
        return json.loads(ended.stdout.splitlines()[-1])

    return run


FILL = """
migrate()
add_order(1)
add_order(2, "canceled")
add_order(3, "paid")
add_order(4, "paid", as_="booked", intent="pi_4")
add_order(5, "open", as_="booked", intent="pi_5")  # after a stale save
add_order(6, "paid", as_="disputed", intent="pi_6")
add_order(7, "open", as_="open", intent="pi_7")
for debt in ["Order 1", "Order 1", "Order 99", "Invoice 2"]:
    models.CardTry.objects.create(debt=debt, card="card")
models.Invoice.objects.create(amount=70)
"""

READ = """
migrate()
result = {
    "orders": [order.status for order in models.Order.objects.order_by("pk")],
    "payments": list(models.Payment.objects.order_by("order").values_list("amount", "intent", "is_disputed")),
    "tries": list(models.CardTry.objects.values_list("order", flat=True)),
    "invoices": connection.cursor().execute("SELECT amount FROM storefront_invoice").fetchall(),
}
"""


def test_each_paid_or_paying_order_gets_its_payment_and_invoices_keep_their_table(run, released):
    run(released, FILL)
    assert run(ROOT, READ) == {
        "orders": ["open", "canceled", "paid", "paid", "paid", "paid", "paying"],
        "payments": [
            [3000, "", False],
            [4000, "pi_4", False],
            [5000, "pi_5", False],
            [6000, "pi_6", True],
            [7000, "pi_7", False],
        ],
        "tries": [1, 1],
        "invoices": [[70]],
    }


@pytest.mark.parametrize(
    ("make", "settle", "words"),
    [
        ("models.Invoice.objects.create(pk=7, amount=70, status='paying')", "Invoice", "The invoices [7]"),
        ("add_order(7, 'paid', as_='open', intent='pi_7')", "Payment", "The orders [7]"),
    ],
    ids=["invoice", "marked order"],
)
def test_the_migration_waits_for_a_payment_that_the_new_code_would_lose(run, released, make, settle, words):
    run(released, f"migrate()\n{make}")
    assert words in run(ROOT, "try:\n    migrate()\nexcept CommandError as error:\n    result = str(error)")
    run(released, f"add_order(8)\nmodels.{settle}.objects.all().delete()")
    assert run(ROOT, "migrate()\nresult = models.Order.objects.get(pk=8).status") == "open"


def test_the_migration_waits_until_no_order_has_a_status_of_the_shops_own(run, released):
    run(released, "migrate()\nadd_order(1, 'shipped')\nadd_order(2, 'cancelled')\nadd_order(3)")
    refusal = run(ROOT, "try:\n    migrate()\nexcept CommandError as error:\n    result = str(error)")
    assert "['cancelled', 'shipped']" in refusal
    for own, known in [("shipped", "paid"), ("cancelled", "canceled")]:
        run(released, f"models.Order.objects.filter(status={own!r}).update(status={known!r})")
    assert run(ROOT, READ)["orders"] == ["paid", "canceled", "open"]


BEGIN = """
migrate()
for pk, card in enumerate(["card", "declined", "sepa"], 1):
    add_order(pk)
    with suppress(IdempotencyError):
        saved_cards.charge_saved_card(order_id=pk, day=date(2027, 1, 1), customer="cus_1", card=card)
add_order(4, "paid", as_="booked", intent={intent!r})
with suppress(IdempotencyError):
    once(key="{{order_id}}", name="refund")(refunds.refund)(order_id=4, amount=1000, seen=0)
"""

FINISH = """
migrate()
result = {
    "answers": sorted(answer.status for answer in recover_operations(after=timedelta(minutes=5))),
    "orders": [order.status for order in models.Order.objects.order_by("pk")],
    "refunds": list(models.Refund.objects.values_list("amount", "status")),
}
"""


@pytest.mark.parametrize("fault", ["lost request", "lost answer"])
def test_charges_and_a_refund_that_0_9_0_began_are_finished(run, released, stripe, fault):
    _, paid = stripe.create_payment_intent({"amount": 4000, "confirm": True, "confirmation_token": "card"})
    stripe.faults = {"payment_intent": [fault] * 3, "refund": [fault]}
    run(released, BEGIN.format(intent=paid["id"]))
    assert run(ROOT, FINISH) == {
        "answers": [201, 202, 202, 402],
        "orders": ["paid", "open", "paying", "paid"],
        "refunds": [[1000, "pending"]],
    }
    intents = sorted(intent["status"] for intent in stripe.all("payment_intent"))
    assert (intents, len(stripe.all("refund"))) == (["canceled", "processing", "succeeded", "succeeded"], 1)
