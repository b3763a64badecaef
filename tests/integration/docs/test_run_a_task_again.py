"""The runbook's step for a task that has recorded a wrong result, as it is printed there."""

import re
from datetime import timedelta
from pathlib import Path
from textwrap import dedent

import pytest
from django.contrib.auth.models import Group
from django.contrib.staticfiles import finders
from django.db import connection
from django.db.models.signals import post_delete
from django.http import JsonResponse
from django.utils import timezone

from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from tests.integration.management.helpers import command
from tests.support.databases.records import claim, stale
from tests.support.repository.walkthrough import REPOSITORY

from .runbook_helpers import find_commands

pytestmark = [pytest.mark.wide, pytest.mark.django_db, pytest.mark.usefixtures("no_operations")]

POINTER = "django_idempotency/runbook.html#run-a-task-again"
FUNCTION = "shop.tasks.make_invoice:RUN"


def read_deletion():
    page = (REPOSITORY / "docs/how-to/runbook.md").read_text(encoding="utf-8")
    section = page.partition("## Run a task again")[2]
    return dedent(re.search(r"```python\n(.*?)```", section, re.DOTALL)[1])


@pytest.fixture
def delete(capsys):
    """Run the runbook's code for an id, and return what it prints."""

    def run(pk):
        exec(read_deletion().replace("RECORD_ID", str(pk)), {})
        return capsys.readouterr().out.strip()

    return run


@pytest.fixture
def prices():
    return {7: "wrong", 8: "good"}


@pytest.fixture
def make_invoice(prices):
    @once(key="invoice-{order}", name="runbook.make_invoice")
    def make_invoice(order):
        return Group.objects.create(name=f"{order}: {prices[order]}").name

    return make_invoice


def refuse(*arguments):
    return str(command("release", *map(str, arguments))[1])


@pytest.mark.parametrize("options", [[], ["--dry-run"], ["--whatever-happened", "--reason", "A bug."]])
def test_release_points_to_the_runbook_for_the_key_and_the_id_of_a_finished_task(make_invoice, options):
    make_invoice(7)
    for reference in ("invoice-7", IdempotencyKey.objects.get().pk):
        assert POINTER in refuse(reference, *options)
    page, anchor = POINTER.split("#")
    assert f'id="{anchor}"' in Path(finders.find(page)).read_text("utf-8")


def test_after_the_steps_the_task_runs_once_more_and_other_keys_do_not(make_invoice, prices, delete):
    assert [make_invoice(7), make_invoice(8)] == ["7: wrong", "8: good"]
    prices.update({7: "right", 8: "changed"})
    assert make_invoice(7) == "7: wrong"

    printed, _ = command(*find_commands("show")[0])
    database, pk, state = printed.splitlines()[0].split()
    assert (database, state) == ("default:", "sealed")
    Group.objects.get(name="7: wrong").delete()
    assert delete(pk) == "1"

    assert [make_invoice(7), make_invoice(7), make_invoice(8)] == ["7: right", "7: right", "8: good"]
    assert Group.objects.count() == 2


@pytest.mark.parametrize("unfinished", [claim, stale])
def test_the_step_keeps_an_unfinished_record(unfinished, delete):
    record = unfinished(endpoint=FUNCTION, expires_at=timezone.now() + timedelta(days=1))
    assert delete(record.pk) == "0"
    assert IdempotencyKey.objects.get() == record


@pytest.mark.parametrize("has_steps", [True, False])
def test_the_step_keeps_the_record_of_an_operation_and_release_does_not_advise_it(has_steps, delete):
    @once(key="{order}", name=f"runbook.pay_{has_steps}")
    @operation("runbook.pay")
    def pay(op, order):
        if has_steps:
            op.call("charge", lambda key: "charged")
        return op.finish(lambda: "paid")

    pay(order=7)
    record = IdempotencyKey.objects.get(state="sealed")
    assert POINTER not in refuse(record.pk)
    assert delete(record.pk) == "0"
    assert pay(order=7).replayed


def test_the_step_keeps_the_record_of_a_request_and_release_does_not_advise_it(rf, admin_user, delete):
    @idempotent_view
    def view(request):
        return JsonResponse({}, status=201)

    request = rf.post("/", {}, content_type="application/json", headers={"Idempotency-Key": "invoice-7"})
    request.user = admin_user
    assert view(request).status_code == 201
    record = IdempotencyKey.objects.get(state="sealed")
    assert POINTER not in refuse(record.pk)
    assert delete(record.pk) == "0"
    assert IdempotencyKey.objects.get() == record


def test_the_step_keeps_a_new_run_that_has_the_id_of_an_expired_record(make_invoice, delete):
    """With a receiver of ``post_delete``, Django reads the rows first, and then deletes by their ids alone."""
    if connection.vendor != "postgresql":
        pytest.skip("only a partitioned table can hold an id twice")
    make_invoice(7)
    pk = IdempotencyKey.objects.get().pk
    IdempotencyKey.objects.update(expires_at=timezone.now() - timedelta(milliseconds=1))
    claim(id=pk, endpoint=FUNCTION)

    def audit(**_):
        pass

    post_delete.connect(audit)
    try:
        assert delete(pk) == "0"
    finally:
        post_delete.disconnect(audit)
    assert IdempotencyKey.objects.filter(state="in_flight").exists()
