"""A staged task with ``resend_after``, from format 6 on. A message is lost unless a test passes it to ``run``."""

from datetime import timedelta
from decimal import Decimal

from celery.app.trace import trace_task
from django.core.management import call_command
from django.db import transaction
from django.db.models import F
from kombu.utils.json import loads

from django_idempotency.functions import once
from django_idempotency.models import StagedTask
from django_idempotency.outbox import stage
from django_idempotency.tasks import IdempotentTask

from .effects import note
from .staged import app


@app.task(base=IdempotentTask, resend_after=timedelta(minutes=10), shared=False)
@once(key="{intent}")
def remind(intent, amount):
    note(intent, "run", repr(amount))


@app.task(base=IdempotentTask, shared=False)
@once(key="{intent}")
def remind_by_default(intent, amount):
    """Up to format 7, it keeps no row, and its worker reports nothing."""
    note(intent, "run", repr(amount))


def send(intent, by_default):
    task = remind_by_default if by_default else remind
    with transaction.atomic():
        stage(task.s(intent, amount=Decimal("0.30")).set(queue="reminders"))
    return _receive()


def sweep(minutes_later):
    earlier = {name: F(name) - timedelta(minutes=minutes_later) for name in ("expected_at", "resend_at")}
    StagedTask.objects.update(**earlier)
    call_command("idempotency", "sweep")
    return _receive()


def run(message):
    """Run the task as a Celery worker does. An eager task would not report to the outbox."""
    headers = message["headers"]
    arguments, keywords, _ = loads(message["body"])
    request = headers | {"called_directly": False, "args": arguments, "kwargs": keywords}
    trace_task(app.tasks[headers["task"]], headers["id"], arguments, keywords, request=request, app=app)


def _receive():
    with app.connection() as broker:
        messages = iter(lambda: broker.default_channel.basic_get("reminders", no_ack=True), None)
        return [{"headers": each.headers, "body": each.body.decode()} for each in messages]
