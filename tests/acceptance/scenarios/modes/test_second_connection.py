"""The second connection, on which a claim in AT_MOST_ONCE mode commits and a lease is renewed."""

import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from datetime import timedelta
from threading import Event
from uuid import uuid4

import pytest
from django.contrib.auth.models import User
from django.db import connection, connections
from django.db.backends.signals import connection_created
from django.test import override_settings
from django.utils import timezone
from rest_framework.views import APIView

from django_idempotency.claims import corrections, renewal
from django_idempotency.claims.at_most_once import AtMostOnceClaim
from django_idempotency.models import IdempotencyKey
from django_idempotency.transactions import connecting
from django_idempotency.transactions.connecting import own_connection
from example_project.demo.ports import reserve_port
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.support.databases.claim_queries import is_claim
from tests.support.databases.keys import Keys, new_claim
from tests.support.processes.poolers import pgbouncer
from tests.support.timing.crowds import Crowd
from tests.support.timing.waiting import eventually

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
    found, cls = [], type(connections["default"])
    connect = cls.get_new_connection

    def note(connection, params):
        if connection.settings_dict is not connections.settings[connection.alias]:
            found.append(connection)
        return connect(connection, params)

    monkeypatch.setattr(cls, "get_new_connection", note)
    yield found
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
def behind_pooler(handler, tmp_path):
    """Let Django's connection lead to a pooler of some size. That returns the address of the server."""
    server = {name: connection.settings_dict[name] for name in ("HOST", "PORT")}

    def start(size):
        port = poolers.enter_context(pgbouncer(tmp_path, size=size, more="query_wait_timeout = 20"))
        connection.close()
        connection.settings_dict.update(HOST="127.0.0.1", PORT=port)
        return server

    with ExitStack() as poolers:
        yield start
        connection.close()
        connection.settings_dict.update(server)


@pytest.fixture
def silent_port():
    """A port that accepts connections, and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]


@on_postgresql
@pytest.mark.thorough
@pytest.mark.parametrize("sets_up", [False, True], ids=["probe", "set-up of the connection"])
def test_a_request_gives_up_before_the_pooler_does_and_its_key_stays_free(
    site, handler, behind_pooler, set_address, caplog, sets_up
):
    def set_up(connection, **_):
        connection.cursor().execute("SELECT 1")

    server = behind_pooler(size=1)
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

    set_address(**server)
    first = site.send()
    assert (first.status_code, handler.entered) == (201, 1)
    assert_replays(site.send(), first)


@on_postgresql
@pytest.mark.thorough
@pytest.mark.parametrize("step", ["claim", "correction"])
def test_a_request_gives_way_if_those_who_wait_for_its_row_fill_the_pool_after_the_probe(
    site, behind_pooler, monkeypatch, caplog, step
):
    def note_visit():
        return User.objects.update(last_login=timezone.now())

    def initial(self, request, *args, **kwargs):
        APIView.initial(self, request, *args, **kwargs)
        note_visit()

    def has_waiter():
        with closing(connecting.copy_connection(connections["default"], server)) as direct, direct.cursor() as cursor:
            cursor.execute(
                "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
            )
            return cursor.fetchone()

    def after_pool_has_filled(*arguments):
        waiters.append(crowd.start(note_visit))
        eventually(has_waiter, "another request waits for the row")
        return go_on(*arguments)

    statuses = [400, 201] if step == "correction" else [201]
    handler = Handling(lambda call: Reply(statuses.pop(0)))
    site.add(viewset(handler, {"mode": "at_most_once"}, initial=initial), "visits")
    if step == "correction":
        assert site.send(body={"amount": "wrong"}, to="/visits/").status_code == 400
    owner, name = (AtMostOnceClaim, "try_claim") if step == "claim" else (corrections, "take_place")
    server, go_on, waiters = behind_pooler(size=2), getattr(owner, name), []
    with monkeypatch.context() as patches, Crowd() as crowd:
        patches.setattr(owner, name, after_pool_has_filled)
        refused = site.send(to="/visits/")
    assert (refused.status_code, problem(refused), statuses) == (503, "store-unavailable", [201])
    assert [each.result() for each in waiters] == [1]
    assert ("SECOND_CONNECTION" in caplog.text, "query_wait_timeout" in caplog.text) == (True, False)
    assert site.send(to="/visits/").status_code == 201


@on_postgresql
@pytest.mark.full
def test_a_claim_goes_to_the_second_host_if_the_first_is_silent(site, handler, silent_port, monkeypatch):
    entry = connection.settings_dict
    monkeypatch.setitem(entry, "HOST", f"127.0.0.1,{entry['HOST']}")
    monkeypatch.setitem(entry, "PORT", f"{silent_port},{entry['PORT']}")
    assert site.send().status_code == 201


@on_postgresql
@pytest.mark.thorough
def test_a_duplicate_may_keep_trying_for_longer_than_one_try_may_take(site, handler):
    def initial(self, request, *args, **kwargs):
        APIView.initial(self, request, *args, **kwargs)
        effect()

    def work(call):
        duplicates.append(crowd.start(site.send, to="/slow/"))
        time.sleep(3.5)
        return Reply(201)

    duplicates, fields = [], {"mode": "at_most_once", "duplicates_wait": True}
    site.add(viewset(Handling(work), fields, initial=initial), "slow")
    with override_settings(IDEMPOTENCY={"MAX_WAIT": timedelta(milliseconds=50)}), Crowd() as crowd:
        first = site.send(to="/slow/")
    assert_replays(duplicates[0].result(), first)


@on_postgresql
@pytest.mark.full
def test_the_limit_of_the_probe_does_not_end_a_slow_claim(site, handler, settings):
    def delay(execute, sql, params, many, context):
        if is_claim(sql):
            has_waited.set()
            context["connection"].connection.execute("SELECT pg_sleep(3.1)")
        return execute(sql, params, many, context)

    def watch(connection, **_):
        connection.execute_wrappers.append(delay)

    has_waited = Event()
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"MAX_WAIT": timedelta(seconds=30)}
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
    claim = Keys("default").own(new_claim())
    renewal._Renewer()._renew("default", [renewal.Renewal("default", claim.id, claim.owner_token, lease=30)])
    with own_connection("default") as of_pruning:
        of_pruning.ensure_connection()
    assert [each.settings_dict["OPTIONS"]["connect_timeout"] == 2 for each in opened] == [True, True, False]


def test_the_tests_of_a_project_ignore_the_address(site, handler, settings):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"SECOND_CONNECTION": {"default": {"NAME": "of_production"}}}
    assert site.send().status_code == 201


def test_each_claim_closes_its_second_connection(site, handler, persistent, opened):
    assert [site.send(key).status_code for key in "aab"] == [201] * 3
    assert [each.connection for each in opened] == [None] * 3


@on_postgresql
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_does_not_claim_on_a_connection_of_its_parent(site, handler, persistent, monkeypatch, tmp_path):
    def note_session(claim):
        with sessions.open("a") as file:
            print(claim.connection.connection.info.backend_pid, file=file)
        return try_claim(claim)

    sessions, try_claim = tmp_path / "sessions", AtMostOnceClaim.try_claim
    monkeypatch.setattr(AtMostOnceClaim, "try_claim", note_session)
    assert site.send("parent").status_code == 201
    if (child := os.fork()) == 0:
        try:
            connection.connect()  # The child leaves Django's connection to its parent, as a worker of a queue does.
            os._exit(site.send("child").status_code != 201)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    assert len(set(sessions.read_text().split())) == 2


@pytest.fixture
def wrong_address(request, committed, tmp_path):
    """An address at which no lease can be renewed."""
    if request.param == "down":
        yield {"HOST": "127.0.0.1", "PORT": reserve_port()}
    elif connection.vendor != "postgresql":
        pytest.skip("this is about PostgreSQL")
    elif request.param == "copy":
        with connection.cursor() as cursor:
            cursor.execute("CREATE SCHEMA copy CREATE TABLE idempotency_key_in_flight (LIKE public.idempotency_key)")
            yield {"OPTIONS": {"options": "-c search_path=copy"}}
            cursor.execute("DROP SCHEMA copy CASCADE")
    else:
        with pgbouncer(tmp_path, size=1, more="query_wait_timeout = 120") as port:
            address = {"HOST": "127.0.0.1", "PORT": port}
            with own_connection("default", address) as busy:
                busy.cursor().execute("BEGIN")
                yield address


@pytest.mark.parametrize(
    "wrong_address", ["down", "copy", pytest.param("full pool", marks=pytest.mark.thorough)], indirect=True
)
def test_a_lease_is_renewed_at_the_alias_if_the_address_cannot_renew_it(site, set_address, wrong_address, caplog):
    def work(call):
        leases = IdempotencyKey.objects.values_list("lease_expires_at", flat=True)
        first = leases.get()
        eventually(lambda: leases.get() > first, "the lease is renewed", within=20)
        eventually(lambda: "renewed without SECOND_CONNECTION" in caplog.text, "the log says so")
        return Reply(201)

    set_address(**wrong_address)
    site.add(viewset(Handling(work), {"mode": "leased", "lease": timedelta(seconds=1)}))
    assert site.send().status_code == 201


def test_the_alias_renews_a_lease_while_the_address_is_still_silent(committed, site, set_address):
    def work(call):
        leases = IdempotencyKey.objects.values_list("lease_expires_at", flat=True)
        first = leases.get()
        with listener.accept()[0] as line:
            eventually(lambda: leases.get() > first, "the lease is renewed", within=20)
            line.setblocking(False)
            with suppress(BlockingIOError):
                line.recv(10_000)  # PostgreSQL's client speaks first.
            with pytest.raises(BlockingIOError):  # After the driver's time-out, the line would be closed.
                line.recv(1)
        return Reply(201)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        set_address(HOST="127.0.0.1", PORT=listener.getsockname()[1])
        site.add(viewset(work, {"mode": "leased", "lease": timedelta(seconds=3)}))
        assert site.send().status_code == 201


@pytest.mark.thorough
def test_a_slow_view_runs_once_although_the_address_is_silent(committed, site, set_address, silent_port):
    def work(call):
        if handler.entered == 1:
            has_begun.set()
            may_end.wait(60)
        return Reply(201, {})

    has_begun, may_end, handler = Event(), Event(), Handling(work)
    set_address(HOST="127.0.0.1", PORT=silent_port)
    site.add(viewset(handler, {"mode": "leased", "lease": timedelta(seconds=6)}))
    site.client("ann")
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(lambda: (site.send().status_code, connections.close_all())[0])
        assert has_begun.wait(30)
        retries = set()
        for _ in range(45):  # The first lease ends meanwhile.
            retries.add(site.send().status_code)
            time.sleep(0.2)
        may_end.set()
        assert (first.result(), retries, handler.entered) == (201, {409}, 1)


@on_postgresql
@pytest.mark.parametrize("wrong_address", ["copy"], indirect=True)
def test_a_lost_lease_is_let_go_without_blaming_the_address(set_address, wrong_address, caplog):
    set_address(**wrong_address)
    lost = renewal.start("default", uuid4(), uuid4(), lease=0.1)
    eventually(lambda: lost not in renewal._renewer()._renewals, "the renewer lets go")
    assert "SECOND_CONNECTION" not in caplog.text
