"""The storefront, copied into a new project as the guide to Stripe says, takes payments and makes a refund."""

import pytest

from tests.support.repository.walkthrough import REPOSITORY, Walkthrough, blocks_of, section

from .checkout_stand_in import CheckoutStandIn

pytestmark = pytest.mark.full

START = """
django-admin startproject project .
export STRIPE_API_KEY=sk_test_none STRIPE_WEBHOOK_SECRET=whsec_none STRIPE_URL={url} XDG_CONFIG_HOME=$HOME
"""

PRESS_PAY = """
from datetime import date
from functools import partial
from celery import current_app
from django.conf import settings
from django.contrib.auth.models import User
from django.contrib.staticfiles import finders
from django.test import Client
from django_idempotency.recovery.sweeping import load_operations
from storefront.models import Order

current_app.config_from_object("django.conf:settings", namespace="CELERY")
current_app.conf.task_always_eager = True
print("operations", *sorted(name for name in load_operations() if name.startswith("shop.")))
print("script", bool(finders.find("storefront/pay.js")))
ann = User.objects.create(username="ann", email="ann@example.com", is_staff=True)
browser = Client(HTTP_HOST="localhost")
browser.force_login(ann)
post = partial(browser.post, content_type="application/json")
post("/shop/orders/", {"items": ["tea"]})
print("pay", post("/shop/orders/1/pay/", {"amount": 1000}).status_code, browser.get("/shop/orders/1/").json()["status"])
print("refund", post("/shop/orders/1/refunds/", {"total": 100}, headers={"Idempotency-Key": "1"}).status_code)
order = Order.objects.create(owner=ann, items=["tea"], amount=1000, is_invoice=True)
"""

RUN_JOBS = """
print("saved card", answer.status)
current_app.loader.import_default_modules()
for entry in settings.CELERY_BEAT_SCHEDULE.values():
    if entry["task"].startswith("shop."):
        current_app.tasks[entry["task"]]()
        print(entry["task"], "runs a day:", len(entry["schedule"].hour) * len(entry["schedule"].minute))
"""


@pytest.mark.parametrize("app", ["storefront", pytest.param("sales", marks=pytest.mark.thorough)])
def test_the_copied_storefront_runs_in_a_new_project(tmp_path, installed_wheel, app):
    guide = (REPOSITORY / "docs/how-to/stripe.md").read_text(encoding="utf-8")
    copy, settings, urls = (block.text for block in blocks_of(section(guide, "Copy the app")))
    (charge,) = (block.text for block in blocks_of(section(guide, "Charge a saved card")))
    commands = ["migrate", "makemigrations --check", "shell <pay.py"]
    if app != "storefront":
        copy = copy.replace(" storefront\n", f" {app}\nrm {app}/migrations/0*.py\n")
        settings, urls = settings.replace("storefront", app), urls.replace("storefront", app)
        commands.insert(0, "makemigrations")
    reader = Walkthrough(tmp_path, installed_wheel)

    def run(*commands):
        reader.follow("```sh\n" + "\n".join(commands).strip() + "\n```")
        return set(reader.printed.splitlines())

    with CheckoutStandIn() as stand_in:

        def confirm_as_the_customer():
            for intent in stand_in.all("payment_intent", status="requires_payment_method"):
                stand_in.confirm(intent, "card")

        stand_in.before_answer = confirm_as_the_customer
        run(START.format(url=stand_in.url), copy.replace("path/to/django-idempotency", f"'{REPOSITORY}'"))
        for name, text in [("settings.py", settings), ("urls.py", urls)]:
            with (tmp_path / "project" / name).open("a", encoding="utf-8") as file:
                file.write(f"\n{text}")
        script = PRESS_PAY + charge.replace("pm_…", "card") + RUN_JOBS
        (tmp_path / "pay.py").write_text(script.replace("from storefront", f"from {app}"), encoding="utf-8")
        printed = run(*(f"python manage.py {command}" for command in commands))
    assert {
        "No changes detected",
        "operations shop.charge_saved_card shop.refund",
        "script True",
        "pay 202 paid",
        "refund 202",
        "saved card 201",
        "shop.check_payments runs a day: 24",
        "shop.check_reversals runs a day: 1",
    } <= printed
