"""The second connection of a claim in AT_MOST_ONCE mode: its bounded wait, its address, and how long it is kept."""

from threading import Event
from uuid import uuid4

import pytest
from django.db import connection, connections
from django.db.backends.signals import connection_created
from rest_framework.views import APIView

from django_idempotency.claims import renewal
from django_idempotency.transactions import connecting
from django_idempotency.transactions.connecting import own_connection
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.support.processes.poolers import pgbouncer

pytestmark = [pytest.mark.wide, pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")]
on_postgresql = pytest.mark.skipif(connection.vendor != "postgresql", reason="this is about PostgreSQL")


@pytest.fixture
def handler(committed, site, in_atomic_requests):
    """The handler of a view that writes a row before its claim."""

    def initial(self, request, *args, **kwargs):
        APIView.initial(self, request, *args, **kwargs)
        effect()

    in_atomic_requests()
    handling = Handling(lambda call: Reply(201))
    site.add(viewset(handling, {"mode": "at_most_once"}, initial=initial))
    site.client("ann")
    return handling


@pytest.fixture
def opened(committed, monkeypatch):
    """One entry for each time that a connection besides Django's is opened."""
    connection.close()  # An earlier test may have left a second one.
    found, cls = [], type(connections["default"])
    connect = cls.get_new_connection

    def note(connection, params):
        if connection.settings_dict is not connections.settings[connection.alias]:
            found.append(connection)
        return connect(connection, params)

    monkeypatch.setattr(cls, "get_new_connection", note)
    yield found
    connection.close()
    assert [each for each in found if each.connection is not None] == []


@pytest.fixture
def persistent(monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 600)


@pytest.fixture
def set_address(settings, monkeypatch):
    def set_address(**address):
        settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"SECOND_CONNECTION": {"default": address}}
        monkeypatch.setattr(connecting, "within_test_environment", lambda: False)

    return set_address


@pytest.fixture
def pool_of_one(handler, tmp_path):
    """Django's connection leads to a pooler. Returns the address of the server."""
    server = {name: connection.settings_dict[name] for name in ("HOST", "PORT")}
    with pgbouncer(tmp_path, size=1) as port:
        connection.close()
        connection.settings_dict.update(HOST="127.0.0.1", PORT=port)
        yield server
        connection.close()
        connection.settings_dict.update(server)


@on_postgresql
@pytest.mark.thorough
@pytest.mark.parametrize("sets_up", [False, True], ids=["probe", "set-up of the connection"])
def test_a_request_gives_up_before_the_pooler_does_and_its_key_stays_free(
    site, handler, pool_of_one, set_address, caplog, sets_up
):
    def set_up(connection, **_):
        connection.cursor().execute("SELECT 1")

    if sets_up:
        connection_created.connect(set_up)
    try:
        refused = site.send()
    finally:
        connection_created.disconnect(set_up)
    assert (refused.status_code, problem(refused), "Retry-After" in refused) == (503, "store-unavailable", True)
    assert (handler.entered, rows(), records()) == (0, 0, 0)
    assert "query_wait_timeout" not in caplog.text
    assert "second connection" in caplog.text
    assert "SECOND_CONNECTION" in caplog.text

    set_address(**pool_of_one)
    first = site.send()
    assert (first.status_code, handler.entered) == (201, 1)
    assert_replays(site.send(), first)


@on_postgresql
def test_the_limit_of_the_probe_does_not_end_a_slow_claim(site, handler):
    def delay(execute, sql, params, many, context):
        if "idempotency_claim" in sql:
            has_waited.set()
            context["connection"].connection.execute("SELECT pg_sleep(3.1)")
        return execute(sql, params, many, context)

    def watch(connection, **_):
        connection.execute_wrappers.append(delay)

    has_waited = Event()
    connection_created.connect(watch)
    try:
        assert (site.send().status_code, has_waited.is_set()) == (201, True)
    finally:
        connection_created.disconnect(watch)


def test_a_receiver_that_may_choose_the_tenant_sets_up_the_connection_of_each_claim(site, handler, persistent):
    def set_up(connection, **_):
        is_default.append(connections["default"] is connection)

    is_default = []
    connection_created.connect(set_up)
    try:
        assert [site.send(key).status_code for key in "ab"] == [201, 201]
    finally:
        connection_created.disconnect(set_up)
    assert is_default == [True, True]


def test_no_claim_is_made_in_another_database(site, handler, set_address, caplog):
    set_address(NAME="postgres" if connection.vendor == "postgresql" else "information_schema")
    assert (site.send().status_code, handler.entered, rows(), records()) == (503, 0, 0, 0)
    assert "another database" in caplog.text


def test_a_claim_and_a_renewal_take_the_address(site, handler, set_address, opened):
    set_address(OPTIONS={"connect_timeout": 2})
    assert site.send().status_code == 201
    renewal._Renewer()._renew("default", [renewal.Renewal("default", uuid4(), uuid4(), lease=30)])
    with own_connection("default") as of_pruning:
        of_pruning.ensure_connection()
    assert [each.settings_dict["OPTIONS"]["connect_timeout"] == 2 for each in opened] == [True, True, False]


def test_the_tests_of_a_project_ignore_the_address(site, handler, settings):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"SECOND_CONNECTION": {"default": {"NAME": "of_production"}}}
    assert site.send().status_code == 201


def test_it_is_kept_until_django_closes_its_own(site, handler, persistent, opened):
    assert [site.send(f"key-{number}").status_code for number in range(10)] == [201] * 10
    assert site.send("key-0", {"another": "body"}).status_code == 422
    assert (len(opened), opened[0].connection is not None) == (1, True)
    connection.close()
    assert opened[0].connection is None
    assert (site.send().status_code, len(opened)) == (201, 2)


def test_it_is_dropped_when_the_settings_of_its_alias_change(site, handler, persistent, opened, monkeypatch):
    site.send("first")
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "connect_timeout", 2)
    site.send("second")
    assert [each.connection is not None for each in opened] == [False, True]


def test_it_is_dropped_after_an_error(site, handler, persistent, opened):
    def fail(execute, sql, params, many, context):
        return (
            execute("SELECT no_such_column", None, many, context)
            if "idempotency" in sql
            else execute(sql, params, many, context)
        )

    site.send("first")
    with opened[0].execute_wrapper(fail):
        assert site.send("second").status_code == 503
    assert opened[0].connection is None
    assert site.send("second").status_code == 201


def test_one_that_the_server_has_closed_fails_no_request(site, handler, persistent, opened):
    site.send("first")
    is_postgresql = connection.vendor == "postgresql"
    with opened[0].cursor() as kept, connection.cursor() as cursor:
        kept.execute("SELECT pg_backend_pid()" if is_postgresql else "SELECT connection_id()")
        cursor.execute("SELECT pg_terminate_backend(%s, 5000)" if is_postgresql else "KILL %s", kept.fetchone())
    assert (site.send("second").status_code, len(opened)) == (201, 2)
