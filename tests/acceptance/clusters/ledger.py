"""A project that books intents in the table ``entry``. It runs the scenario that is named, and prints what it saw."""

import json
import os
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from threading import Event
from uuid import uuid4

import django
import environ
import psycopg
from django.conf import settings

URL = os.environ["DATABASE_URL"]
settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": environ.Env().db()},
    IDEMPOTENCY={"SCOPE": lambda _: "acme", "LEASE": 2, "STALE_AFTER": 0.001} | json.loads(os.environ["SETTINGS"]),
    INSTALLED_APPS=["django_idempotency"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="for tests",
)
django.setup()

# ruff: noqa: E402
from django.core import checks
from django.core.management import call_command
from django.db import connection
from django.http import JsonResponse
from django.test import Client
from django.urls import path

from django_idempotency import IdempotencyMode
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.operations import operation
from django_idempotency.outbox import staged_tasks

MODES = ("atomic", "leased", "phased")
runs: Counter[str] = Counter()
may_go_on, bank_is_down = Event(), Event()


def book(intent):
    runs[intent] += 1
    receipt = uuid4().hex
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO entry VALUES (%s, %s, %s)", [intent, runs[intent], receipt])
    if intent.endswith("slow"):
        assert may_go_on.wait(60)
    return {"receipt": receipt}


def notify(key):
    if bank_is_down.is_set():
        raise ConnectionError


@operation("book", downstream_takes_keys=True, call_timeout=timedelta(seconds=1))
def book_in_phases(op, intent):
    booked = op.phase("book", lambda: book(intent))
    op.call("notify", notify)
    return op.finish(lambda: booked, status=200)


@idempotent_view(lease=timedelta(minutes=1), max_wait=timedelta(seconds=0.2))
def atomic(request, intent):
    return JsonResponse(book(intent))


@idempotent_view(mode=IdempotencyMode.LEASED)
def leased(request, intent):
    return JsonResponse(book(intent))


@idempotent_view(mode=IdempotencyMode.PHASED)
def phased(request, intent):
    return JsonResponse(book_in_phases(intent=intent).data)


urlpatterns = [path(f"{view.__name__}/<intent>", view) for view in (atomic, leased, phased)]


def ask(statement):
    with psycopg.connect(URL, autocommit=True) as session:
        cursor = session.execute(statement)
        return cursor.fetchall() if cursor.description else None


def eventually(find):
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(psycopg.OperationalError):
            if found := find():
                return found
        time.sleep(0.1)
    raise TimeoutError


def post(intent):
    """The name of an intent begins with its mode."""
    try:
        return Client(raise_request_exception=False).post(
            f"/{intent.partition('-')[0]}/{intent}", {}, "application/json", headers={"Idempotency-Key": intent}
        )
    finally:
        connection.close()


def receipt_for(intent):
    return eventually(lambda: (response := post(intent)).status_code < 300 and response.json()["receipt"])


def audit(receipts):
    entries = ask("SELECT intent, receipt FROM entry")
    return {
        "doubled": ask("SELECT intent FROM entry GROUP BY 1 HAVING count(*) > 1"),
        "lost": len(set(receipts) - set(entries)),
        "changed": sum(receipt_for(intent) != receipt for intent, receipt in receipts),
        "stuck": IdempotencyKey.objects.filter(state="in_flight").count(),
    }


def install():
    call_command("migrate", verbosity=0)
    ask(
        "CREATE TABLE IF NOT EXISTS entry "
        "(intent text, run integer, receipt text, UNIQUE (intent, run) DEFERRABLE INITIALLY DEFERRED)"
    )


def errors():
    return [each.id[-4:] for each in checks.run_checks(databases=["default"]) if each.is_serious()]


def crash_in_commit():
    """A rival's rows make the deferred constraint wait on the workers. The crash ends the rival, and they go on."""
    intents = [f"{mode}-{number}" for mode in MODES for number in range(2)]
    count = "SELECT sum(result::integer) FROM run_command_on_workers('SELECT count(*) FROM {}')".format
    with ThreadPoolExecutor(6) as pool, suppress(psycopg.OperationalError), psycopg.connect(URL) as rival:
        for intent in intents:
            rival.execute("INSERT INTO entry VALUES (%s, 1)", [intent])
            pool.submit(post, intent)
        eventually(lambda: ask(count("pg_locks WHERE NOT granted")) == [(6,)])
        # If one backend is killed, PostgreSQL ends all others at once, and recovers from its log.
        rival.execute(f"COPY (SELECT) TO PROGRAM 'kill -9 {rival.info.backend_pid}'")
    eventually(lambda: ask("SELECT recover_prepared_transactions()") and ask(count("pg_prepared_xacts")) == [(0,)])
    return audit([(intent, receipt_for(intent)) for intent in intents])


def statuses():
    return [[post(f"{mode}-1").status_code for mode in MODES], runs.total(), errors()]


def releases():
    """Release one key twice, and return the statuses of its records once a retry has finished."""
    for _ in range(2):
        bank_is_down.set()
        post("phased-1")
        IdempotencyKey.objects.filter(state="in_flight").update(lease_expires_at="2000-01-01T00:00Z")
        call_command("idempotency", "release", "phased-1", "--whatever-happened", "--reason", "x", stdout=sys.stderr)
    bank_is_down.clear()
    receipt_for("phased-1")
    return sorted(IdempotencyKey.objects.filter(key="phased-1").values_list("response_status", flat=True))


def race(prefix=""):
    intents = [f"{mode}-{prefix}{number}" for number in range(2) for mode in MODES for _ in range(3)]
    with ThreadPoolExecutor(6) as pool:
        return list(zip(intents, pool.map(receipt_for, intents), strict=True))


def duplicates():
    return audit(race())


def move_under_load():
    move = (
        "SELECT citus_schema_move(current_schema()::regnamespace, nodeid, 'block_writes') FROM pg_dist_node "
        "WHERE groupid NOT IN (0, (SELECT groupid FROM pg_dist_placement JOIN pg_dist_shard USING (shardid) "
        "WHERE logicalrelid = 'idempotency_key'::regclass))"
    )
    receipts = race()
    with ThreadPoolExecutor(1) as pool:
        for mode in ("block_writes", "force_logical"):
            moving = pool.submit(eventually, lambda mode=mode: ask(move.replace("block_writes", mode)))
            while not moving.done():
                receipts += race(uuid4().hex)
            assert len(moving.result()) == 1
    return audit(set(receipts))


def slow_owners():
    """Send duplicates while the owners are at work, after their first leases have ended."""
    intents = [f"{mode}-slow" for mode in MODES]
    renewed = "SELECT count(*) FROM idempotency_key WHERE lease_expires_at > claimed_at + interval '5 s'"
    with ThreadPoolExecutor(3) as pool:
        owners = pool.map(post, intents[1:])
        eventually(lambda: ask(renewed) == [(2,)])
        uncommitted = pool.submit(post, intents[0])
        eventually(lambda: runs[intents[0]])
        refusals = [post(intent).status_code for intent in intents]
        may_go_on.set()
        return [refusals, [each.status_code for each in (uncommitted.result(), *owners)]]


def upkeep():
    """Return the keys after an operation was interrupted, after sweeping, and after pruning."""
    states = "SELECT key, state FROM idempotency_key WHERE key LIKE '%-upkeep' ORDER BY 1"
    receipt_for("atomic-upkeep")
    bank_is_down.set()
    post("phased-upkeep")
    bank_is_down.clear()
    interrupted = ask(states)
    ask("UPDATE idempotency_key SET lease_expires_at = now() - interval '5 min' WHERE state = 'in_flight'")
    call_command("idempotency", "sweep")
    swept = ask(states)
    ask("UPDATE idempotency_key SET expires_at = now() - interval '2 days' WHERE key = 'atomic-upkeep'")
    for command in ("prune", "partitions", "status"):
        call_command("idempotency", command)
    return [dict(each) for each in (interrupted, swept, ask(states))]


def outbox():
    staged_tasks.add("default", [StagedTask(id=uuid4(), kind="celery", name="mail", message=b"")])
    return [task.name for task in eventually(lambda: staged_tasks.take_due("default"))]


if __name__ == "__main__":
    print(json.dumps(globals()[sys.argv[1]]()))
