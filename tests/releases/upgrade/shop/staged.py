"""A staged task, from format 3 on. Each worker has a broker of its own, which shows who has sent what."""

from datetime import timedelta
from decimal import Decimal
from importlib import import_module
from importlib.util import find_spec

from celery import Celery
from django.db import connection, transaction
from django.utils.timezone import now

from django_idempotency import failpoints
from django_idempotency.functions import once
from django_idempotency.models import StagedTask
from django_idempotency.outbox import stage

from .effects import note

app = Celery(broker="memory://", fixups=[], set_as_current=False)


@app.task(shared=False)
def receipt(text, amount): ...


def leave(text):
    with transaction.atomic():
        stage(receipt.s(text, amount=Decimal("0.30")).set(queue="mail"))
        connection.run_on_commit.clear()


@once(key="{text}")
def _write_and_delay(text):
    note(text, "run")
    receipt.apply_async([text], {"amount": 1}, queue="mail", task_id="held")


def hold(text, dies_at):
    failpoints.arm(f"{dies_at}:raise")
    _write_and_delay(text)
    failpoints.arm("")


def sweep_and_receive():
    ids = {str(row.pk) for row in StagedTask.objects.all()}
    StagedTask.objects.update(due_at=now() - timedelta(hours=1))
    module = "sending_staged" if find_spec("django_idempotency.outbox.sending_staged") else "sending"  # up to 3.0.0
    import_module(f"django_idempotency.outbox.{module}").send_due("default")
    with app.connection() as broker:
        messages = list(iter(lambda: broker.default_channel.basic_get("mail", no_ack=True), None))
    assert {each.headers["id"] for each in messages} <= ids | {"held"}
    return {"sent": sorted(repr(each.payload[:2]) for each in messages), "kept": StagedTask.objects.count()}
