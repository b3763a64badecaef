"""A project that serves each kind of intent in a thread of its own, on a persistent connection.

Its argument is the database. It reads a line of JSON for each round of requests, and prints one with the answers.
"""

import json
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from uuid import uuid4

import django
from celery import Celery
from django.conf import settings
from django.core.management import call_command
from django.db import Error, close_old_connections, connection, transaction
from django.http import JsonResponse
from django.test import Client
from django.urls import path

urlpatterns = []
sent = []
"""The intents that other systems have heard of."""


def pass_gate():
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_advisory_xact_lock_shared(1)")


def book(intent):
    pass_gate()
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO effect VALUES (%s, %s) RETURNING receipt", [intent, uuid4().hex])
        return cursor.fetchone()[0]


def post(kind, intent):
    response = Client().post(f"/{kind}", intent, "text/plain", headers={"Idempotency-Key": intent.ljust(32, "x")})
    return response.json() if response.status_code < 300 else response.status_code


def declare():
    from django_idempotency import IdempotencyMode
    from django_idempotency.functions import once
    from django_idempotency.http import idempotent_view
    from django_idempotency.operations import operation
    from django_idempotency.outbox import stage
    from django_idempotency.outbox.sending_staged import send_due
    from django_idempotency.recovery.sweeping import sweep

    app = Celery(task_always_eager=True, broker="memory://", fixups=[])
    app.set_default()

    @app.task(name="tell", lazy=False)
    def tell(intent):
        sent.append(intent)

    @operation("finish", downstream_takes_keys=True)
    def finish(op, *, intent):
        return op.finish(lambda: book(intent))

    @operation("call", downstream_takes_keys=True)
    def call(op, *, intent):
        op.phase("begin", lambda: None)
        pass_gate()
        op.call("bank", lambda _: sent.append(intent))
        return op.finish(lambda: book(intent))

    def staging(intent):
        stage(tell, intent)
        return book(intent)

    def route(kind, mode, act):
        @idempotent_view(mode=IdempotencyMode(mode), endpoint=kind, scope=lambda _: "everyone")
        def view(request):
            return JsonResponse(act(request.body.decode()), safe=False)

        urlpatterns.append(path(kind, view, name=kind))
        return partial(post, kind)

    function = once(key="{intent}", name="book")(book)
    return {
        "atomic": route("atomic", "atomic", book),
        "leased": route("leased", "leased", book),
        "task": route("task", "atomic", staging),
        "finish": route("finish", "phased", lambda intent: finish(intent=intent).data),
        "call": route("call", "phased", lambda intent: call(intent=intent).data),
        "once": function,
        "joined": transaction.atomic(function),
        "keyless": transaction.atomic(staging),
        "sweep": lambda _: [each.outcome.value for each in sweep("default", limit=9) if each.operation == "call"],
        "outbox": lambda _: send_due("default"),
        "migrate": lambda _: call_command("migrate", verbosity=0),
    }


def serve(act, intent):
    from django_idempotency.core.errors import OutcomeUnknown, StoreUnavailable

    close_old_connections()
    try:
        return act(intent)
    except OutcomeUnknown, StoreUnavailable:
        return 503  # as a view would answer
    except Error as error:
        return [type(error).__name__]
    finally:
        close_old_connections()


def main():
    database = {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}
    settings.configure(
        DATABASES={"default": database | json.loads(sys.argv[1])},
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django_idempotency"],
        IDEMPOTENCY={"COUNTS": False},
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["testserver"],
        SECRET_KEY="for tests",
    )
    django.setup()
    acts, threads = declare(), defaultdict(partial(ThreadPoolExecutor, 1))
    for line in sys.stdin:
        name, kinds = json.loads(line)
        running = {kind: threads[kind].submit(serve, acts[kind], f"{name}-{kind}") for kind in kinds}
        sys.stdout.write(json.dumps([{kind: each.result() for kind, each in running.items()}, sent]) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
