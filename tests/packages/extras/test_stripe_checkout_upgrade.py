"""The bookshop's orders and unfinished operations of 0.9.0, after its migrations to a payment for each order."""

import subprocess
import sys
from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime, timedelta
from importlib import import_module
from types import ModuleType, SimpleNamespace
from unittest.mock import patch

import pytest
from django.core.management import call_command
from django.db import connection
from django.db.migrations.executor import MigrationExecutor
from django.db.models import F
from stripe import StripeError

from django_idempotency.operations.definitions import registry
from django_idempotency.testing.operations import recover_operations, run_operation
from example_project.bookshop.models import Order, Payment, Product, Shipment
from tests.support.repository.releases import RELEASES, ROOT

pytestmark = pytest.mark.full

END = datetime(2027, 2, 15, tzinfo=UTC)


@contextmanager
def use_old_tables():
    """Yield the models of 0.9.0, and migrate afterwards."""
    target = ("bookshop", "0006_card_attempts_and_defaults")
    executor = MigrationExecutor(connection)
    executor.migrate([target])
    try:
        models = executor.loader.project_state(target).apps.get_app_config("bookshop").get_models()
        yield SimpleNamespace(**{model.__name__: model for model in models}, Product=Product)
    finally:
        executor = MigrationExecutor(connection)
        executor.migrate(executor.loader.graph.leaf_nodes("bookshop"))


@contextmanager
def use_old_code(models):
    """Yield the module ``checkout`` of 0.9.0, whose operations take the place of today's."""
    account = import_module("example_project.bookshop.account")
    modules = {"old": ModuleType("old"), "old.models": models, "old.account": account}
    with (
        patch.dict(registry, clear=True),
        patch.dict(sys.modules, modules),
        patch("celery.shared_task", lambda **options: lambda function: function),
        patch("django_idempotency.functions.once", lambda **options: lambda function: function),
    ):
        for name in ("orders", "events", "settling", "checkout"):
            file = f"{RELEASES['0.9.0']}:example_project/bookshop/{name}.py"
            module = sys.modules[f"old.{name}"] = ModuleType(f"old.{name}")
            module.__package__ = "old"
            exec(subprocess.check_output(["git", "show", file], cwd=ROOT, text=True), vars(module))
        yield module


def test_no_order_that_was_paid_or_being_paid_becomes_open(shop):
    orders = {
        "open": {},
        "failed": {"status": "failed", "session": "cs_expired"},
        "paying": {"status": "paying", "session": "cs_open", "attempt": "a"},
        "paid": {"status": "paid", "session": "cs_paid", "paid_by": "cs_paid"},
        "marked": {"status": "paid"},
        "member": {"status": "paid", "product": "club", "paid_by": "cs_club", "paid_until": END},
        "saved-over": {"status": "open"},
        "shipped": {"status": "shipped", "paid_by": "cs_shipped"},
        "canceled": {"status": "canceled", "session": "cs_left", "attempt": "b"},
    }
    with use_old_tables() as old:
        for pk, fields in orders.items():
            old.Order.objects.create(pk=pk, owner_id=shop.user.pk, **{"product": "book", **fields})
        old.Shipment.objects.create(order_id="saved-over")

    fields = ("order", "status", "attempt", "session", "paid_by", "paid_until")
    assert set(Payment.objects.values_list(*fields)) == {
        ("paying", "paying", "a", "cs_open", "", None),
        ("paid", "paid", "", "cs_paid", "cs_paid", None),
        ("marked", "paid", "", None, "", None),
        ("member", "paid", "", None, "cs_club", END),
        ("saved-over", "paid", "", None, "", None),
        ("shipped", "paid", "", None, "cs_shipped", None),
        ("canceled", "paying", "", None, "", None),
    }
    assert set(Payment.objects.values_list("product", "amount")) == {("book", 2000), ("club", 2000)}
    assert (Order.objects.count(), Order.objects.get(pk="canceled").note) == (len(orders), "Its status was canceled.")


def test_the_bills_of_renewals_keep_their_payments_and_an_open_one_is_reported(shop, caplog):
    with use_old_tables() as old:
        member = old.Order.objects.create(pk="member", owner_id=shop.user.pk, product="club", status="paid")
        for month, fields in [
            ("2027-01", {"pk": "january", "status": "paid", "paid_by": "pi_1"}),
            ("2027-02", {"pk": "february", "status": "paying", "intent": "pi_2"}),
        ]:
            bill = old.Order.objects.create(owner_id=shop.user.pk, product="month", **fields)
            old.Renewal.objects.create(order=member, month=month, bill=bill)
        old.Credit.objects.create(order=member, paid_by="pi_1")

    member, january, february = (Order.objects.get(pk=pk) for pk in ("member", "january", "february"))
    assert (january.status, january.payment.paid_by, february.status) == ("paid", "pi_1", "paying")
    assert all(word in member.note for word in ("2027-01", "january", "2027-02", "february", "pi_1"))
    assert "pi_2" in february.note
    assert b"is paid" in shop.browser.get("/bookshop/orders/january/").content
    Payment.objects.update(begun_at=F("begun_at") - timedelta(days=2))
    call_command("settle_bookshop")
    assert "Order february has been paying since" in caplog.text


def test_a_paid_order_stays_paid_when_the_migrations_are_undone(shop):
    session = shop.start()
    shop.stripe.complete(session)
    shop.deliver()
    with use_old_tables() as old:
        assert old.Order.objects.values_list("status", "paid_by").get() == ("paid", session["id"])


@pytest.mark.parametrize("fault", [None, "lost answer"], ids=["finished", "unfinished"])
@pytest.mark.parametrize("name", ["pay_order", "start_checkout"])
def test_a_checkout_that_began_under_0_9_0_ships_its_book(shop, caplog, name, fault):
    with use_old_tables() as old, use_old_code(old) as checkout:
        if name == "pay_order":
            arguments = {"order": old.Order.objects.create(owner_id=shop.user.pk, product="book").pk}
        else:
            arguments = {"owner": shop.user.pk, "product": "book"}
        shop.stripe.faults["session"] = [fault] if fault else []
        with pytest.raises(StripeError) if fault else nullcontext():
            run_operation(getattr(checkout, name), site="http://testserver/", **arguments)

    caplog.clear()
    assert [each.status for each in recover_operations()] == ([303] if fault else [])
    (session,) = shop.stripe.all("checkout.session")
    shop.stripe.complete(session)
    shop.deliver()
    assert Shipment.objects.get().order.payment.paid_by == session["id"]
    assert "ERROR" not in caplog.text
