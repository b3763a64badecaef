"""How long status, a scrape and the pages of the admin take beside many unfinished keys, on PostgreSQL.

It times what a person uses during an outage: the command ``status``, a scrape by Prometheus, and the pages of the
admin. Monitoring reads all unfinished records, and PostgreSQL can spread that work over several cores. The column *s*
therefore has the elapsed seconds, and *processor time* has the CPU time of Django and the database together. The
processor time comes from a separate run without PostgreSQL's parallel workers.
"""

import argparse
import logging
import time
from contextlib import suppress
from functools import partial
from io import StringIO
from statistics import median
from uuid import uuid4

from django.core.management import CommandError, call_command
from django.db import connection

from .command import run
from .report import table
from .screens import LIST, _of_database, example_database


def fill(number):
    """Return one of so many payments that wait for a bank."""
    from tests.support.databases.backlogs import copy_claim
    from tests.support.payments.incidents import leave_waiting, record_backlog

    logging.disable(logging.ERROR)
    key = leave_waiting(1, sweeps=2)
    copy_claim("default", key.id, key.steps[-1]["key"], number - 1)
    record_backlog(*range(0, number, max(1, number // 60)))
    with connection.cursor() as cursor:
        cursor.execute("VACUUM ANALYZE idempotency_key_in_flight")
    return key


def postpone_all():
    with connection.cursor() as cursor:
        cursor.execute("UPDATE idempotency_key_in_flight SET sweep_after = now() + interval '1 hour'")
        cursor.execute("VACUUM ANALYZE idempotency_key_in_flight")


def run_status():
    out = StringIO()
    with suppress(CommandError):
        call_command("idempotency", "status", stdout=out)
    return "waiting for bank" in out.getvalue()


def scrape():
    from prometheus_client import generate_latest

    from django_idempotency.monitoring.prometheus import registry

    return b'system="bank"' in generate_latest(registry())


def log_in():
    from django.contrib.auth.models import User
    from django.test import Client

    client = Client(SERVER_NAME="127.0.0.1")
    client.force_login(User.objects.create_superuser("root"))
    client.get("/admin/")  # This loads what all pages need.
    return client


def ask_to_resume_all(client, key):
    selection = {"action": "resume_selected", "index": 0, "select_across": 1, "_selected_action": key.id}
    return b'name="reason"' in client.post(LIST, selection).content


def list_pages(client, key):
    def get(path):
        return client.get(LIST + path, follow=True).status_code == 200

    paths = {
        "dashboard": "dashboard/",
        "partitions and storage": "store/",
        "unsent tasks": "outbox/",
        "list": "",
        "list, by state": "?state=held",
        "list, by cause": "?operation=incident.pay&system=bank&cause=no_answer",
        "one key": f"{key.id}/change/",
        "the form to release one key": f"{key.id}/release/",
        "search for a client's key": f"find/?key={uuid4()}",
        "search for a derived key": f"find/?key={key.steps[-1]['key']}",
    }
    return {name: partial(get, path) for name, path in paths.items()}


def measure(act, clock=time.perf_counter):
    began = clock()
    if not act():
        raise RuntimeError(f"{act} has failed.")
    return clock() - began


def measure_processor(act):
    """Return the processor time of this process and the database. That of parallel workers would not be counted."""
    with connection.cursor() as cursor:
        cursor.execute("SET max_parallel_workers_per_gather = 0")
        seconds = measure(act, lambda: time.process_time() + _of_database())
        cursor.execute("RESET max_parallel_workers_per_gather")
    return seconds


def measure_row(name, act, rounds):
    seconds = median(measure(act) for _ in range(rounds))
    return name, f"{seconds:.2f}", f"{measure_processor(act):.2f}"


def report(options):
    key = fill(options.keys)
    client = log_in()
    acts = {"`status`": run_status, "a scrape": scrape, **list_pages(client, key)}
    rows = [measure_row(name, act, options.rounds) for name, act in acts.items()]
    postpone_all()  # Keys that are due cannot be resumed.
    rows.append(measure_row("the form to resume all keys", partial(ask_to_resume_all, client, key), options.rounds))
    yield from table((f"beside {options.keys:,} unfinished keys", "s", "processor time, s"), rows)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        prog="python -m tests.programs.bench.incident", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--keys", type=int, default=240_000, help="unfinished keys")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each, of which the median counts")
    run(parser, report, durable=False, settings="example_project.settings", within=example_database)
