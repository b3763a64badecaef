"""Every block of the guide to Stripe, pasted into a new project, pays and refunds an order."""

import pytest

from tests.support.packaging import installed_wheel
from tests.support.walkthrough import REPOSITORY, Walkthrough, blocks_of

from .checkout_stand_in import CheckoutStandIn

__all__ = ["installed_wheel"]

pytestmark = pytest.mark.full

START = """
```sh
django-admin startproject project .
python manage.py startapp shop
export STRIPE_API_KEY=sk_test_none STRIPE_WEBHOOK_SECRET=whsec_none XDG_CONFIG_HOME=$HOME
```
"""

PAY = """
from functools import partial
import stripe
stripe.StripeClient = partial(stripe.StripeClient, base_addresses={{"api": "{url}"}})

from celery import current_app
current_app.conf.task_always_eager = True

from django.conf import settings
from django.contrib.auth.models import User
from django.test import Client
from django_idempotency.recovery.sweeping import load_operations
from shop import operations, tasks

assert {{"shop.refund", "shop.collect", "shop.charge_saved_card"}} <= set(load_operations())
scheduled = {{entry["task"] for entry in settings.CELERY_BEAT_SCHEDULE.values() if entry["task"].startswith("shop.")}}
assert len(scheduled & set(current_app.tasks)) == 2
browser = Client(HTTP_HOST="localhost")
browser.force_login(User.objects.create(username="ann", email="ann@example.com", is_staff=True))
post = partial(browser.post, content_type="application/json")
for _ in range(2):
    post("/shop/orders/", {{"items": ["tea"]}})
print("button", post("/shop/orders/1/pay/", {{"amount": 1000}}).status_code)
print("card", operations.charge_saved_card(order_id=2, day="2027-01-01", customer="cus_1", card="card").status)
refund = post("/shop/orders/2/refunds/", {{"amount": 100, "seen": 0}}, headers={{"Idempotency-Key": "1"}})
print("refund", refund.status_code)
tasks.check_payments(), tasks.check_reversals(), tasks.check_invoices()
"""


def list_files():
    page = (REPOSITORY / "docs/how-to/stripe.md").read_text(encoding="utf-8")
    for block in blocks_of(page):
        if block.text.startswith("class Invoice"):
            yield "shop/models.py", block.text, "a"
        elif block.text.startswith("# "):
            name, _, where = block.text.splitlines()[0].removeprefix("# ").partition(", ")
            yield name.replace("settings.py", "project/settings.py"), block.text, "a" if where else "w"


@pytest.fixture
def stand_in():
    with CheckoutStandIn() as server:
        yield server


def test_the_blocks_of_the_stripe_guide_run_in_a_new_project(tmp_path, installed_wheel, stand_in):
    reader = Walkthrough(tmp_path, installed_wheel)
    reader.follow(START)
    include = 'from django.urls import include\nurlpatterns += [path("shop/", include("shop.urls"))]\n'
    for name, text, mode in [*list_files(), ("project/urls.py", include, "a")]:
        with (tmp_path / name).open(mode, encoding="utf-8") as file:
            file.write(f"\n{text}")
    (tmp_path / "pay.py").write_text(PAY.format(url=stand_in.url))
    reader.follow(
        "```sh\npython manage.py makemigrations\npython manage.py migrate\npython manage.py shell <pay.py\n```"
    )
    assert {"button 202", "card 201", "refund 202"} <= set(reader.printed.splitlines())
