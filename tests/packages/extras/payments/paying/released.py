"""The recipe for any processor as 0.9.0 printed it, with a status in the order's row. Visitors must find its faults."""

import subprocess
import uuid
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from django.apps import apps
from django.conf import settings
from django.db import connection, models

from tests.support.repository.releases import RELEASES, ROOT
from tests.support.repository.walkthrough import blocks_of

from . import banks
from .shop import Shop

GUIDE = f"{RELEASES['0.9.0']}:docs/how-to/processors.md"
META = """
    class Meta:
        app_label = "released"
"""


@dataclass
class ReleasedShop(Shop):
    app: Any = None
    saves_stale_rows: bool = True

    def place_order(self, owner):
        self.model.objects.all().delete()  # Its app is not installed, so nothing else empties the table.
        return super().place_order(owner)

    def read_status(self, order):
        return self.model.objects.get(pk=order.pk).status

    def show(self, order):
        return self.model.objects.get(pk=order.pk)

    def book_transfer(self, order):
        """Staff mark an order that is open, or whose debit is pending."""
        unpaid = self.model.objects.filter(pk=order.pk).exclude(status="paid")
        return bool(unpaid.exclude(status="paying", charge="").update(status="paid"))

    def list_rows(self, order):
        return super().list_rows(order) if self.saves_stale_rows else []

    def list_models(self):
        return [self.model] if self.saves_stale_rows else []

    def run_jobs(self):
        self.app.jobs.settle_payments()


def find_block(words):
    page = subprocess.check_output(["git", "show", GUIDE], cwd=ROOT, text=True)
    return next(block.text for block in blocks_of(page) if words in block.text)


@contextmanager
def open_released_shop(project, **options):
    project.monkeypatch.setitem(apps.all_models, "released", {})
    code = find_block("class Order(models.Model)") + META
    model = project.paste("models", code, models=models, settings=settings, uuid=uuid).Order
    model._meta.get_field("owner").db_constraint = False  # Users are deleted before each visit.
    for name in ("orders", "operations", "jobs", "views"):
        project.paste(name, find_block(f"# shop/{name}.py"))
    project.serve(project.app.views.pay_order, "orders/<pk>/pay/")

    with connection.schema_editor() as editor:
        editor.create_model(model)
    try:
        yield ReleasedShop(banks.Processor(project.processor), model=model, app=project.app, **options)
    finally:
        with connection.schema_editor() as editor:
            editor.delete_model(model)
