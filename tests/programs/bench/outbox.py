"""How fast a sweep drains a backlog of staged tasks, in turns with plain confirmed publishing.

A sweep sends a backlog of staged tasks to the broker. For comparison, *plain* publishes the same task directly with
Celery, on one connection, and waits for each confirmation. The tasks are small, and do not use the option
``resend_after``. No worker reads them.

The last three columns show the memory of the process in MiB: before the sweep, at its highest during the first tenth of
the backlog, and at its highest during the whole sweep.
"""

import argparse
import resource
import time
from pathlib import Path

from celery import Celery

from .command import run
from .report import table

HEAD = ("broker", "backlog", "plain, per s", "sweep, per s", "ratio", "MiB before", "most in first tenth", "most")


def receipt(payment, staged_id): ...


def resident_mib():
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize() / 2**20


def fill(task, number):
    """Stage one task as a view does, and copy its row."""
    from django.db import connection, transaction

    from django_idempotency.models import StagedTask
    from django_idempotency.outbox import stage

    with transaction.atomic():
        row = StagedTask.objects.get(pk=stage(task, 1))
        transaction.set_rollback(True)
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO idempotency_staged_task (id, kind, name, message, staged_at, due_at, failures, last_error) "
            "SELECT gen_random_uuid(), %s, %s, %s, now(), clock_timestamp(), 0, '' FROM generate_series(1, %s)",
            [row.kind, row.name, row.message, number],
        )
        cursor.execute("ANALYZE idempotency_staged_task")
    return str(row.pk)


def measure(broker, number):
    from django_idempotency.outbox.sending_staged import send_due

    app = Celery(broker=broker.url, fixups=[])
    options = broker.options | {"confirm_publish": True}
    app.conf.update(broker_transport_options=options, task_default_queue=broker.queue, task_ignore_result=True)
    task = app.task(receipt, shared=False)
    staged_id = fill(task, number)
    memory, sent, swept, plain = [resident_mib()], 0, 0.0, 0.0
    with app.producer_or_acquire() as producer:
        while sent < number:
            began = time.perf_counter()
            counted = send_due("default", should_stop=lambda: True)  # one batch
            between = time.perf_counter()
            assert set(counted) == {"tasks_sent"}, counted
            for _ in range(counted.total()):
                task.apply_async((1,), {"staged_id": staged_id}, producer=producer)
            plain += time.perf_counter() - between
            swept += between - began
            sent += counted.total()
            memory.append(resident_mib())
            assert producer.channel.queue_purge(broker.queue) == 2 * counted.total()
    rates = (f"{each:,.0f}" for each in (number, number / plain, number / swept))
    sizes = (f"{each:.1f}" for each in (memory[0], max(memory[: len(memory) // 10 + 1]), max(memory)))
    return *rates, f"{plain / swept:.2f}", *sizes


def report(options):
    from tests.support.processes.brokers import broker_of

    rows = []
    for name, kind, number in (("Redis", "redis", options.redis), ("RabbitMQ", "amqp", options.rabbitmq)):
        broker = broker_of(kind)
        try:
            rows.append((name, *measure(broker, number)))
        finally:
            broker.purge()
    return table(HEAD, rows)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        prog="python -m tests.programs.bench.outbox", description=(__doc__ or "").splitlines()[0]
    )
    for flag in ("--redis", "--rabbitmq"):
        parser.add_argument(flag, type=int, default=100_000, help="tasks in the backlog")
    run(parser, report)
