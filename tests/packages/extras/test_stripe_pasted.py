"""The blocks of the guide to Stripe, pasted into a new project in each combination that the guide allows."""

import re

import pytest

from tests.support.repository.walkthrough import REPOSITORY, Walkthrough, blocks_of

from .checkout_stand_in import CheckoutStandIn

pytestmark = pytest.mark.full

START = """
```sh
django-admin startproject project .
python manage.py startapp shop
export STRIPE_API_KEY=sk_test_none STRIPE_WEBHOOK_SECRET=whsec_none XDG_CONFIG_HOME=$HOME
```
"""

PREPARE = """
from functools import partial
import stripe
stripe.StripeClient = partial(stripe.StripeClient, base_addresses={{"api": "{url}"}})

from celery import current_app
current_app.conf.task_always_eager = True

from datetime import date
from django.conf import settings
from django.contrib.auth.models import User
from django.test import Client
from django_idempotency.recovery.sweeping import load_operations

print("operations", *sorted(name for name in load_operations() if name.startswith("shop.")))
browser = Client(HTTP_HOST="localhost")
browser.force_login(User.objects.create(username="ann", email="ann@example.com", is_staff=True))
post = partial(browser.post, content_type="application/json")
"""

PRESS_PAY = """
post("/shop/orders/", {"items": ["tea"]})
assert post("/shop/orders/1/pay/", {"amount": 1000}).status_code == 202
assert browser.get("/shop/orders/1/").json()["status"] == "paid"
"""

REFUND = """
assert post("/shop/orders/1/refunds/", {"amount": 100, "seen": 0}, headers={"Idempotency-Key": "1"}).status_code == 202
"""

COLLECT = """
from shop import models, operations
models.Invoice.objects.create(amount=1000, customer="cus_1", payment_method="card")
assert operations.collect(invoice_id=1, day=date.today()).status == 201
"""

CHARGE = """
from shop import operations
post("/shop/orders/", {"items": ["tea"]})
assert operations.charge_saved_card(order_id=2, day=date.today(), customer="cus_1", card="card").status == 201
"""

RUN_JOBS = """
import shop.tasks
for entry in settings.CELERY_BEAT_SCHEDULE.values():
    if entry["task"].startswith("shop."):
        current_app.tasks[entry["task"]]()
        print(entry["task"], "runs a day:", len(entry["schedule"].hour) * len(entry["schedule"].minute))
"""

BUTTON = [
    "The order and its cart",
    "The payment",
    "The views",
    "The webhook",
    "The periodic job",
]
RECIPES = {
    "button": (BUTTON, PRESS_PAY),
    "refund": (["Refund a payment"], REFUND),
    "collect": (["Collect an invoice", "Stop after eight tries"], COLLECT),
    "charge_saved_card": (["Two ways to pay", "Stop after eight tries"], CHARGE),
}
FURTHER_COMBINATIONS = [
    "button",
    "button refund",
    "button collect",
    "button charge_saved_card",
    "button refund collect",
    "button refund charge_saved_card",
    "button collect charge_saved_card",
]
COMBINATIONS = [
    "collect",
    "button refund collect charge_saved_card",
    *(pytest.param(each, marks=pytest.mark.thorough) for each in FURTHER_COMBINATIONS),
]


def list_files():
    """Yield the heading, the file, the text and the mode of each block that names a file."""
    page = (REPOSITORY / "docs/how-to/stripe.md").read_text(encoding="utf-8")
    for section in re.split(r"^##+ ", page, flags=re.MULTILINE):
        for block in blocks_of(section):
            if block.text.startswith("# "):
                name, _, where = block.text.splitlines()[0].removeprefix("# ").partition(", ")
                file = name.replace("settings.py", "project/settings.py")
                yield section.splitlines()[0], file, block.text, "a" if where else "w"


@pytest.fixture
def stand_in():
    with CheckoutStandIn() as server:

        def confirm_as_the_customer():
            for intent in server.all("payment_intent", status="requires_payment_method"):
                server.confirm(intent, "card")

        server.before_answer = confirm_as_the_customer
        yield server


def test_each_block_of_the_stripe_guide_that_names_a_file_belongs_to_a_pasted_recipe():
    pasted = {"Set up"}.union(*(headings for headings, _ in RECIPES.values()))
    assert {heading for heading, *_ in list_files()} == pasted


@pytest.mark.parametrize("combination", COMBINATIONS)
def test_the_blocks_of_the_stripe_guide_run_in_a_new_project(tmp_path, installed_wheel, stand_in, combination):
    recipes = combination.split()
    headings = {"Set up"}.union(*(RECIPES[name][0] for name in recipes))
    files = [entry for heading, *entry in list_files() if heading in headings]
    if "button" in recipes:
        include = 'from django.urls import include\nurlpatterns += [path("shop/", include("shop.urls"))]\n'
        files.append(("project/urls.py", include, "a"))
    reader = Walkthrough(tmp_path, installed_wheel)
    reader.follow(START)
    for name, text, mode in files:
        with (tmp_path / name).open(mode, encoding="utf-8") as file:
            file.write(f"\n{text}")
    steps = [PREPARE.format(url=stand_in.url), *(RECIPES[name][1] for name in recipes), RUN_JOBS]
    (tmp_path / "pay.py").write_text("".join(steps))
    reader.follow(
        "```sh\npython manage.py makemigrations\npython manage.py migrate\npython manage.py shell <pay.py\n```"
    )

    operations = sorted(f"shop.{name}" for name in recipes if name != "button")
    expected = {" ".join(["operations", *operations])}
    if "button" in recipes:
        expected |= {"shop.check_payments runs a day: 24", "shop.check_reversals runs a day: 1"}
    if "collect" in recipes:
        expected.add("shop.check_invoices runs a day: 24")
    assert expected <= set(reader.printed.splitlines())
