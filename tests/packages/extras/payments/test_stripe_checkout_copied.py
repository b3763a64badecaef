"""The bookshop, copied into a new project as the guide to Checkout says, sells a book."""

import pytest

from tests.support.repository.walkthrough import REPOSITORY, Walkthrough, blocks_of, section

from .checkout_stand_in import CheckoutStandIn

pytestmark = pytest.mark.full

START = """
django-admin startproject project .
export STRIPE_API_KEY=sk_test_none STRIPE_WEBHOOK_SECRET=whsec_none STRIPE_URL={url} XDG_CONFIG_HOME=$HOME
"""

LOG_IN = """
from django.contrib.auth.models import User
from django.test import Client

browser = Client(HTTP_HOST="localhost")
"""

BUY = """
User.objects.create_user("ann", password="secret")
login = browser.get("/bookshop/")["Location"]
print("login", browser.get(login).status_code, browser.post(login, {"username": "ann", "password": "secret"}).url)
print("form", b"_idempotency_key" in browser.get("/bookshop/").content)
print("buy", browser.post("/bookshop/", {"product": "book", "_idempotency_key": "the-key-of-this-form"}).status_code)
"""

COME_BACK = """
from django_idempotency.recovery.sweeping import load_operations
print("sweeper", "bookshop.pay_order" in load_operations())

from bookshop.models import Shipment
order = Shipment.objects.get().order
browser.force_login(order.owner)
print("page", b"is paid" in browser.get(f"/bookshop/orders/{order.pk}/").content)
"""


@pytest.mark.parametrize("app", ["bookshop", pytest.param("sales", marks=pytest.mark.thorough)])
def test_the_copied_bookshop_sells_a_book_in_a_new_project(tmp_path, installed_wheel, app):
    guide = (REPOSITORY / "docs/how-to/stripe-checkout.md").read_text(encoding="utf-8")
    copy, settings, urls, migrate, jobs = (block.text for block in blocks_of(section(guide, "Copy the app")))
    if app != "bookshop":
        copy = copy.replace(" bookshop\n", f" {app}\nrm {app}/migrations/0*.py\n")
        settings, urls = (
            text.replace('"bookshop"', f'"{app}"').replace("bookshop.", f"{app}.") for text in (settings, urls)
        )
        migrate = f"python manage.py makemigrations\n{migrate}"
    reader = Walkthrough(tmp_path, installed_wheel)

    def run(*commands):
        reader.follow("```sh\n" + "\n".join(commands).strip() + "\n```")
        return set(reader.printed.splitlines())

    (tmp_path / "buy.py").write_text(LOG_IN + BUY)
    (tmp_path / "come_back.py").write_text(LOG_IN + COME_BACK.replace("from bookshop", f"from {app}"))
    with CheckoutStandIn() as stand_in:
        run(START.format(url=stand_in.url), copy.replace("path/to/django-idempotency", f"'{REPOSITORY}'"))
        for name, text in [("settings.py", settings), ("urls.py", urls)]:
            with (tmp_path / "project" / name).open("a", encoding="utf-8") as file:
                file.write(f"\n{text}")
        printed = run(migrate, "python manage.py makemigrations --check", "python manage.py shell <buy.py")
        assert {"No changes detected", "login 200 /bookshop/", "form True", "buy 303"} <= printed

        (session,) = stand_in.all("checkout.session")
        stand_in.complete(session)
        assert {"sweeper True", "page True"} <= run(jobs, "python manage.py shell <come_back.py")
    assert not [path for path in (tmp_path / app).rglob("*.py") if "example_project" in path.read_text()]
