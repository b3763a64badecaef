"""A change with ``If-Match`` takes few round trips, and still meets each rival."""

from functools import partial
from threading import Event
from types import SimpleNamespace
from uuid import uuid4

import pytest
from concurrency import triggers
from django.db import connection, transaction
from rest_framework.response import Response

from django_idempotency.preconditions.versions import describe_row
from tests.support.databases.advisory_locks import run_together
from tests.support.databases.wire import Wire
from tests.support.sites.versioned import action_that, concurrency_fields, set_isolation, stored

pytestmark = pytest.mark.wide

on_postgres = pytest.mark.skipif(connection.vendor != "postgresql", reason="needs PostgreSQL")
with_row_locks = pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")
without_keys = pytest.mark.parametrize("serve_model", [()], indirect=True)


def make_order(make_model, kind):
    if kind == "plain":
        return make_model().objects.create(pk=1)
    field = getattr(concurrency_fields, f"{kind}VersionField")()
    model = make_model(version=field)
    if kind == "Trigger":
        triggers.factory(connection).create(field)
    return model.objects.create(pk=1)


@on_postgres
@pytest.mark.parametrize("detect_changes", [True, False])
@pytest.mark.parametrize("kind", ["plain", "AutoInc", "Integer", "Trigger"])
def test_a_patch_takes_six_more_round_trips_than_without_the_mixin_or_eight_without_a_key(
    make_model, serve_model, kind, detect_changes
):
    def count_round_trips(send):
        for name in ("warming", "counted"):
            tag = send("get", 1).get("ETag", "*")
            with Wire(connection) as wire:
                assert send("patch", 1, {"name": name}, key=str(uuid4()), if_match=tag).status_code == 200
        return len(wire.round_trips)

    model = type(make_order(make_model, kind))
    with_mixin = count_round_trips(serve_model(model, detect_changes=detect_changes))
    send = serve_model(model, has_preconditions=False)
    without = count_round_trips(send)
    has_key = hasattr(send("get", 1).renderer_context["view"], "get_idempotency_policy")
    assert 0 < with_mixin - without <= (6 if has_key else 8)


def test_each_load_of_the_object_is_in_a_transaction(model, serve_model):
    """A view may take a lock or set its tenant there, for the transaction of its handler."""
    seen = []
    send = serve_model(model, check_object_permissions=lambda *_: seen.append(connection.in_atomic_block))
    assert (send("patch", 1, if_match='"1"').status_code, seen) == (200, [True, True])


def test_the_queryset_may_lock_its_rows(model, serve_model):
    send = serve_model(model, queryset=model.objects.select_for_update())
    assert [send("patch", 1, key=key, if_match='"1"').status_code for key in "ab"] == [200, 412]


@with_row_locks
@without_keys
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ"])
def test_a_change_between_the_first_load_and_the_lock_gets_412(model, serve_model, isolation):
    def patch():
        set_isolation(isolation)
        return send("patch", 1, if_match='"1"').status_code

    def overtake(*_):
        run_together(lambda: model.objects.update(name="rival", version=2))

    send = serve_model(model, check_object_permissions=overtake)
    assert (run_together(patch), stored(model)) == ([412], ("rival", "old", 2))


@with_row_locks
@without_keys
@pytest.mark.parametrize("kind", ["plain", "AutoInc"])
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ"])
def test_a_patch_gets_412_if_an_action_has_taken_its_tag_since_its_transaction_first_read(
    make_model, serve_model, isolation, kind
):
    has_read, is_running, is_answered = Event(), Event(), Event()

    def patch():
        set_isolation(isolation)
        try:
            with transaction.atomic():
                model.objects.get()
                has_read.set()
                assert is_running.wait(20)
                return send("patch", 1, if_match='"1"').status_code
        finally:
            is_answered.set()

    def ship():
        assert has_read.wait(20)
        return send("post", "1/ship", if_match='"1"').status_code

    def wait_for_patch(view, order):
        is_running.set()
        assert is_answered.wait(20)

    model = type(make_order(make_model, kind))
    send = serve_model(model, ship=action_that(wait_for_patch))
    assert (run_together(patch, ship), stored(model)[0]) == ([412, 200], "old")


@on_postgres
@pytest.mark.parametrize("is_cached", [False, True])
def test_the_handler_sees_the_version_that_a_trigger_has_stored_for_the_increment(model, serve_model, is_cached):
    def update(view, request, **kwargs):
        order = view.get_object()
        return Response(model.objects.filter(version=order.version).update(name="new"))

    with connection.cursor() as cursor:
        cursor.execute(f"""
            CREATE OR REPLACE FUNCTION pg_temp.add_ten() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN NEW.version = OLD.version + 10; RETURN NEW; END';
            CREATE TRIGGER add_ten BEFORE UPDATE ON {model._meta.db_table}
            FOR EACH ROW EXECUTE FUNCTION pg_temp.add_ten()
        """)
    cached = model.objects.get()
    send = serve_model(model, update=update, **({"get_object": lambda _: cached} if is_cached else {}))
    assert (send("put", 1, if_match='"1"').json(), stored(model)) == (1, ("new", "old", 21))


@without_keys
def test_a_row_in_a_database_without_keys_meets_the_slot_of_an_action(replicated, serve_model, settings):
    def route(model, **_):
        return "replica" if model is replicated else "default"

    settings.DATABASE_ROUTERS = [SimpleNamespace(db_for_read=route, db_for_write=route)]
    send = partial(serve_model(replicated), "patch", 1, if_match='"1"')
    reservation = describe_row(replicated.objects.get(), replicated._meta.get_field("version"), "replica")
    with reservation.take_for_action().kept():
        assert send().status_code == 412
    assert send().status_code == 200
