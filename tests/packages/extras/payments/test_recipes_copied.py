"""The recipes of the guide "Take payments", copied into a new project under the name ``shop``, as that guide says."""

import ast
import re
import shutil

import pytest

from tests.support.payments.bank import Bank
from tests.support.repository.recipes import find_recipe
from tests.support.repository.walkthrough import REPOSITORY, Walkthrough

pytestmark = pytest.mark.full

GUIDE = (REPOSITORY / "docs/how-to/payments.md").read_text(encoding="utf-8")
PAYMENTS = REPOSITORY / "example_project/payments"

BEGIN = """
from django.contrib.auth.models import Permission, User
from django.core.management import call_command
from django.test import Client
from django_idempotency.recovery.sweeping import load_operations

call_command("makemigrations", "shop")
call_command("migrate")
print("operations", *sorted(load_operations()))
ann = User.objects.create_user("ann", password="secret", is_staff=True)
ann.user_permissions.set(Permission.objects.filter(content_type__app_label="shop"))
browser = Client(HTTP_HOST="localhost")

def post(url, body=None):
    return browser.post(url, body, "application/json", headers={"Idempotency-Key": url})
"""

PAY_IN_A_FORM = """
from shop.models import Order

order = Order.objects.create(owner=ann, amount=2000)
url = f"/orders/{order.pk}/pay/"
print("login", browser.get(url).url.partition("?")[0])
browser.force_login(ann)
print("form", b"_idempotency_key" in browser.get(url).content)
page = browser.post(url, {"card": "good", "amount": 2000, "_idempotency_key": "the-key-of-this-form"}, follow=True)
print("page", b"is paid" in page.content)
"""

PAY_BY_API = """
browser.force_login(ann)
order = post("/orders/", {"product": "coffee"}).json()
print("pay", post(f"/orders/{order['id']}/pay/", {"card": "good", "amount": 2000}).status_code)
"""

REFUND = """
from django.contrib.staticfiles import finders
from shop import jobs
from shop.models import Payment

payment = Payment.objects.get()
refund = f"/admin/shop/payment/{payment.pk}/refund/"
print("link", refund in browser.get("/admin/shop/payment/").content.decode())
print("refund", browser.post(refund, {"shown": 0, "amount_now": "5"}, follow=True).status_code, payment.refunded)
pages = ["order/", f"order/{payment.order_id}/change/", f"payment/{payment.pk}/change/"]
print("admin", *(browser.get(f"/admin/shop/{page}").status_code for page in pages))
unpaid = type(payment.order).objects.create(owner=ann, amount=700)
booking = f"/admin/shop/payment/add/?order={unpaid.pk}"
print("facts", "7.00 EUR" in browser.get(booking).text)
print("booking", "is booked" in browser.post(booking, {"order": unpaid.pk, "received_amount": "7"}, follow=True).text)
print("styles", bool(finders.find("payments/lists.css")))
jobs.settle_payments()
print("unsettled", len(jobs.find_unsettled_orders()))
"""

PAY_OUT = """
from celery import current_app
from shop import jobs
from shop.models import Payee

current_app.conf.task_always_eager = True
browser.force_login(ann)
payee = Payee.objects.create(account="good")
print("run", post("/runs/", {"name": "january", "payouts": [{"payee": payee.pk, "amount": 2000}]}).status_code)
jobs.settle_payouts()
print("payout", browser.get("/runs/january/").json()["payouts"][0]["status"])
pages = ["payout/", "payment/", f"payment/add/?payout={payee.payout_set.get().pk}"]
print("admin", *(browser.get(f"/admin/shop/{page}").status_code for page in pages))
"""

ROUTER = """
from rest_framework.routers import DefaultRouter
from shop.views import OrderViewSet

router = DefaultRouter()
router.register("orders", OrderViewSet, basename="order")
urlpatterns += router.urls
"""


@pytest.fixture
def bank():
    with Bank() as bank:
        yield bank


@pytest.fixture
def run(tmp_path, installed_wheel):
    reader = Walkthrough(tmp_path, installed_wheel)

    def run(commands):
        reader.follow(f"```sh\n{commands.strip()}\n```".replace("path/to/django-idempotency", f"'{REPOSITORY}'"))
        return set(reader.printed.splitlines())

    run("django-admin startproject project .")
    return run


def append(path, text):
    with path.open("a", encoding="utf-8") as file:
        file.write(f"\n{text}\n")


def list_names(file):
    """Return the names in the first cell of the row about this file, in the guide's table of what to copy."""
    (cell,) = re.findall(rf"^\| ([^|]*`{re.escape(file)}`[^|]*) \|", GUIDE, re.MULTILINE)
    return re.findall(r"`([\w./]+)`", cell)


def copy_classes(file, app):
    """Copy the classes that the guide names, with the constants and the imports that they use."""
    module = ast.parse((PAYMENTS / file).read_text(encoding="utf-8"))
    wanted = list_names(file)
    module.body = [
        node for node in module.body if not isinstance(node, ast.ClassDef | ast.FunctionDef) or node.name in wanted
    ]
    (app / file).write_text(ast.unparse(module), encoding="utf-8")
    delete_unused_imports(app / file)


def delete_unused_imports(path):
    module = ast.parse(path.read_text(encoding="utf-8"))
    used = {node.id for node in ast.walk(module) if isinstance(node, ast.Name)}
    for node in list(module.body):
        if isinstance(node, ast.ImportFrom) and node.level:
            node.names = [alias for alias in node.names if alias.name in used]
            if not node.names:
                module.body.remove(node)
    path.write_text(ast.unparse(module), encoding="utf-8")


@pytest.fixture
def app(tmp_path, run, bank):
    """The parts of the recipe for any processor that an API and a form have in common."""
    run("django-admin startapp shop")
    app = tmp_path / "shop"
    copy_classes("models.py", app)
    for row in ["orders.py", "gateway.py", "checkout.py", "jobs.py", "order_admin.py", "money.py"]:
        for name in list_names(row):
            (shutil.copytree if name.endswith("/") else shutil.copy)(PAYMENTS / name, app / name)
    kept, _ = (app / "orders.py").read_text(encoding="utf-8").split("def post_to_ledger(")
    books = "def post_to_ledger(order, amount, *, is_bank_transfer=False):\n    print('books', amount)\n"
    (app / "orders.py").write_text(kept + books, "utf-8")
    delete_unused_imports(app / "orders.py")
    append(app / "operations.py", "from . import checkout, refunds")
    append(app / "admin.py", "from . import order_admin")
    bank.imitate_the_example()
    processor = f"PROCESSOR_URL, PROCESSOR_KEY, PROCESSOR_TIMEOUT = 'http://{bank.address}', 'none', 10"
    append(tmp_path / "project/settings.py", f"INSTALLED_APPS += ['django_idempotency', 'shop']\n{processor}")
    return app


def visit(tmp_path, run, *steps):
    (tmp_path / "visit.py").write_text(BEGIN + "".join(steps), encoding="utf-8")
    return run("python manage.py shell -c 'import visit'")


REFUNDED = {
    "operations payments.pay_by_form payments.pay_order payments.refund_order",
    "books 2000",
    "link True",
    "refund 200 500",
    "books -500",
    "admin 200 200 200",
    "facts True",
    "booking True",
    "styles True",
    "unsettled 0",
}


def test_the_copied_form_takes_a_payment_that_staff_can_refund(tmp_path, run, app, bank):
    run(find_recipe("payments.md", "payments/pages.py", language="sh"))
    append(tmp_path / "project/urls.py", find_recipe("payments.md", "pages.show_order"))
    printed = visit(tmp_path, run, PAY_IN_A_FORM, REFUND)
    assert {"login /accounts/login/", "form True", "page True", *REFUNDED} <= printed
    assert (len(bank.list_charges()), len(bank.refunds)) == (1, 1)


def test_the_copied_viewset_takes_a_payment_that_staff_can_refund(tmp_path, run, app, bank):
    copy_classes("views.py", app)
    copy_classes("serializers.py", app)
    append(tmp_path / "project/urls.py", ROUTER)
    assert {"pay 201", *REFUNDED} <= visit(tmp_path, run, PAY_BY_API, REFUND)
    assert (len(bank.list_charges()), len(bank.refunds)) == (1, 1)


def test_the_copied_payouts_pay_a_payee(tmp_path, run, bank):
    run("cp -r path/to/django-idempotency/example_project/payouts shop\nrm shop/migrations/0*.py")
    settings = f"BANK_URL, BANK_KEY = 'http://{bank.address}', 'none'"
    append(tmp_path / "project/settings.py", f"INSTALLED_APPS += ['django_idempotency', 'shop']\n{settings}")
    append(
        tmp_path / "project/urls.py", "from django.urls import include\nurlpatterns += [path('', include('shop.urls'))]"
    )
    assert {"operations payouts.pay_out", "run 202", "payout paid", "admin 200 200 200"} <= visit(
        tmp_path, run, PAY_OUT
    )
    assert len(bank.list_charges()) == 1
