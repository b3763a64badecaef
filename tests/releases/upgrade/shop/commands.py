"""What a test can ask of a worker."""

import os
from contextlib import ExitStack
from datetime import timedelta
from functools import cache
from importlib import import_module
from io import StringIO
from unittest.mock import patch
from uuid import UUID

from django.apps import apps
from django.conf import settings
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.db import connection
from django.db.models import F
from django.test import Client, override_settings
from django.utils.timezone import now

import django_idempotency
from django_idempotency.models import IdempotencyKey, OutcomeCount

from . import effects, schema
from .operations import pay

_overrides = ExitStack()


def source():
    return django_idempotency.__file__


def set_encryption_keys(keys):
    _overrides.close()
    if keys:
        _overrides.enter_context(override_settings(IDEMPOTENCY=settings.IDEMPOTENCY | {"ENCRYPTION_KEYS": keys}))


def migrate():
    # With the checks, as on the command line: one that fails on an old schema would prevent its migration.
    call_command("migrate", verbosity=0, skip_checks=False)


def sync_without_migrations(with_row=False):
    """Make the tables as ``pytest --no-migrations`` does, and return how many counts they have."""
    if with_row:
        with connection.schema_editor() as editor:
            editor.create_model(OutcomeCount)
        OutcomeCount.objects.create(minute=now(), endpoint="old", outcome="new", n=1)
    with override_settings(MIGRATION_MODULES={app.label: None for app in apps.get_app_configs()}):
        for _ in range(2):
            call_command("migrate", verbosity=0, run_syncdb=True)
    _add_shop()
    return OutcomeCount.objects.count()


def sweep():
    call_command("idempotency", "sweep")


def prune():
    call_command("idempotency", "prune")


def release(key):
    """Return why the command has refused, or None if it has released the key."""
    try:
        call_command("idempotency", "release", key)
    except CommandError as error:
        return str(error)
    return None


def command(arguments):
    """Return what a subcommand of ``idempotency`` has printed."""
    call_command("idempotency", *arguments, stdout=(output := StringIO()))
    return output.getvalue()


def statuses_of(key):
    return sorted(IdempotencyKey.objects.filter(key=key).values_list("response_status", flat=True))


def answer(derived_key):
    operations = import_module("django_idempotency.operations")
    return import_module("django_idempotency.recovery").answer_call(derived_key, operations.Happened("by webhook"))


def stage_task(text):
    import_module("shop.staged").leave(text)


def hold_task(text, dies_at):
    import_module("shop.staged").hold(text, dies_at)


def discard_tasks():
    import_module("shop.staged").StagedTask.objects.all().delete()


def send_tasks():
    return import_module("shop.staged").sweep_and_receive()


def send_reminder(intent, by_default=False):
    return import_module("shop.resent").send(intent, by_default)


def resend_reminders(minutes_later):
    return import_module("shop.resent").sweep(minutes_later)


def run_reminder(message):
    import_module("shop.resent").run(message)


def count_tasks():
    return apps.get_model("django_idempotency", "StagedTask").objects.count()


def read_scopes_of_tasks():
    return list(apps.get_model("django_idempotency", "StagedTask").objects.values_list("scope", flat=True))


def add_order():
    model = import_module("shop.reserved").Order
    if model._meta.db_table not in connection.introspection.table_names():
        with connection.schema_editor() as editor:
            editor.create_model(model)
    return model.objects.create().pk


def order_version():
    return import_module("shop.reserved").Order.objects.latest("pk").version


def install():
    migrate()
    _add_shop()


def _add_shop():
    User.objects.create_user("ann")
    with connection.cursor() as cursor:
        cursor.execute(effects.TABLE)


@cache
def _client():
    client = Client(raise_request_exception=False, headers={"Tenant": "acme"})
    client.force_login(User.objects.get())
    return client


def post(key, path, body, content_type, pause_in="", if_match=None):
    headers = {"Idempotency-Key": key}
    if if_match:
        headers["If-Match"] = if_match
    with patch.object(effects, "pauses_in", pause_in):
        response = _client().generic("POST", path, body, content_type, headers=headers)
    return {
        "status": response.status_code,
        "body": response.content.decode("latin-1"),
        "headers": {name: response.get(name) for name in ("Content-Type", "Location")},
        "replayed": response.get("Idempotent-Replayed") == "true",
    }


def post_on(claim_path, **request):
    """Only for today's code."""
    with import_module("tests.support.databases.claim_paths").taking(claim_path):
        return post(**request)


def post_and_die(step, **request):
    """Serve in a fork that is killed in the step, and return its exit code. Ask before a request starts threads."""
    _client()
    connection.close()
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    try:
        effects.dies_in = step
        print(post(**request), flush=True)
    finally:
        os._exit(1)


def call(function, **arguments):
    try:
        return {"returned": repr(getattr(import_module("shop.functions"), function)(**arguments))}
    except django_idempotency.IdempotencyError as error:
        return {"refused": error.slug}


def run_operation(key, intent):
    try:
        if hasattr(pay, "run"):  # Format 1 has no @once.
            return pay.run(scope="nightly", key=key, parameters={"intent": intent}).data
        once = import_module("django_idempotency.functions").once
        return once(key=lambda **_: key, tenant=lambda **_: "nightly")(pay)(intent=intent).data
    except django_idempotency.IdempotencyError as error:
        return error.slug


def bury(key):
    """Do what the pruning of format 1 does with an expired record."""
    record = IdempotencyKey.objects.get(key=key)
    django_idempotency.models.Tombstone.objects.create(
        id=record.id, fingerprint=record.fingerprint, fingerprint_scheme=1, forget_at=now() + timedelta(days=20)
    )
    record.delete()


def expire(key):
    """Saved as a fixture is, the record gets a partition for that day."""
    record = IdempotencyKey.objects.get(key=key)
    record.expires_at = now() - timedelta(days=40)
    record.save_base(raw=True)


def days_left(key):
    return round((IdempotencyKey.objects.get(key=key).expires_at - now()) / timedelta(days=1))


def execute(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)


def age_claims(minutes=5):
    earlier = {name: F(name) - timedelta(minutes=minutes) for name in ("claimed_at", "lease_expires_at")}
    return IdempotencyKey.objects.filter(sealed_at=None).update(**earlier)


def request_line_of(key):
    """Only for today's code."""
    display = import_module("django_idempotency.investigation.display")
    return display.find_request_line(IdempotencyKey.objects.get(key=key))


def headers_of(key):
    """Only for today's code."""
    records = import_module("tests.support.databases.records")
    return dict(records.stored_response(IdempotencyKey.objects.get(key=key)).headers)


def in_flight():
    return list(IdempotencyKey.objects.filter(sealed_at=None).values_list("key", flat=True))


def effects_of(key):
    return effects.of(key)


def list_schemes(keys):
    return sorted(set(IdempotencyKey.objects.filter(key__in=keys).values_list("fingerprint_scheme", flat=True)))


def plant_secrets(pin):
    return import_module("shop.planting").plant(_client(), pin)


def dump():
    """Return every value of every table, in hex."""
    values = []
    with connection.cursor() as cursor:
        for table in connection.introspection.table_names():
            cursor.execute(f"SELECT * FROM {connection.ops.quote_name(table)}")
            values += [value for row in cursor.fetchall() for value in row]
    values = [each.hex if isinstance(each, UUID) else each for each in values]
    return [(each if isinstance(each, bytes | memoryview) else str(each).encode()).hex() for each in values]


def describe():
    return schema.describe()


def counts():
    # By position: the formats name a column differently.
    return sorted(OutcomeCount.objects.values_list())
