"""Databases of the example's apps that 4.0.0 and 5.0.0 have made, under today's migrations."""

import json
import os
import subprocess
import sys

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command

from example_project.payments import orders
from example_project.payments.models import Order, OrderRefund, Transfer
from tests.support.repository.releases import RELEASES, ROOT, export

pytestmark = pytest.mark.full

MIGRATE = """
import json, django
from django.conf import settings

names = ["payments", "payouts", "storefront", "bookshop"]
settings.INSTALLED_APPS = [*dict.fromkeys([*settings.INSTALLED_APPS, *(f"example_project.{name}" for name in names)])]
django.setup()

from django.core.management import call_command
from django.db import connection
from example_project.payouts.models import Payee

call_command("migrate", verbosity=0)
call_command("makemigrations", *names, check=True, verbosity=0)
Payee.objects.create()
cursor, found = connection.cursor(), connection.introspection
columns = [[t, c.name, c.type_code] for t in found.django_table_names() for c in found.get_table_description(cursor, t)]
print(json.dumps({"columns": sorted(columns), "payees": Payee.objects.count()}))
"""


def migrate_with(root, database):
    environment = os.environ | {
        "PYTHONPATH": str(root),
        "DJANGO_SETTINGS_MODULE": "example_project.settings",
        "DATABASE_URL": f"sqlite:///{database}",
    }
    return json.loads(subprocess.check_output([sys.executable, "-c", MIGRATE], cwd=root, env=environment))


@pytest.mark.parametrize("release", ["4.0.0", "5.0.0"])
def test_the_database_of_a_release_keeps_its_rows_and_gets_the_columns_of_a_new_one(tmp_path, release):
    migrate_with(export(RELEASES[release], tmp_path / "release"), tmp_path / "old.sqlite3")
    upgraded, new = (migrate_with(ROOT, tmp_path / name) for name in ("old.sqlite3", "new.sqlite3"))
    assert (upgraded["columns"], upgraded["payees"]) == (new["columns"], 2)
    assert [table for table, name, _ in new["columns"] if name == "made_by"] == [
        "payments_orderrefund",
        "storefront_refund",
    ]


@pytest.mark.usefixtures("committed_on_server")
def test_bank_transfers_that_the_ledger_has_as_card_payments_are_corrected():
    owner = User.objects.create(username="ann")
    by_card, by_bank = (Order.objects.create(owner=owner, amount=500) for _ in range(2))
    orders.begin(by_card.pk, "attempt")
    orders.book(by_card.pk, "attempt", "ch_1", 500)
    orders.book_transfer(by_bank.pk, 500)
    orders.book(by_bank.pk, "late attempt", "ch_2", 500)
    by_card.payment.refunds.create(amount=100)
    kinds = Transfer.objects.order_by("created_at").values_list("kind", flat=True)
    try:
        call_command("migrate", "payments", "0001", verbosity=0)
        assert list(kinds.all()) == ["card", "card", "card"]
    finally:
        call_command("migrate", verbosity=0)
    assert list(kinds.all()) == ["card", "bank", "card"]
    assert OrderRefund.objects.get().made_by == ""
