"""``upkeep --forever`` when an expired partition cannot go yet, directly and behind PgBouncer."""

import signal
import threading
from contextlib import contextmanager
from io import StringIO

import pytest
from django.core.management import call_command
from django.db import connections

from django_idempotency.core.states import Verdict
from django_idempotency.management.service import Stop
from django_idempotency.storage.retention import removal
from tests.support.databases.keys import Keys, new_claim, rival_of
from tests.support.databases.partitions import expire_in, is_pending, is_there, make_past, older_transaction
from tests.support.processes.poolers import pgbouncer
from tests.support.timing.crowds import Crowd
from tests.support.timing.waiting import eventually

pytestmark = pytest.mark.full

# Only a service that hangs reaches it.
DEADLINE = 25


@pytest.fixture(params=["direct", pytest.param("pgbouncer", marks=pytest.mark.thorough)])
def served(request, lab, settings, tmp_path):
    """The alias that the service works on."""
    if request.param == "direct":
        settings.IDEMPOTENCY = {"DATABASES": [alias := lab.session()]}
        yield alias
        return
    with pgbouncer(tmp_path, size=1, entry=connections[lab.aliases[0]].settings_dict) as port:
        settings.IDEMPOTENCY = {"DATABASES": [alias := lab.session(HOST="127.0.0.1", PORT=port)]}
        lab.do(f"SET search_path = {lab.schema}", alias=alias)  # on the pooler's only connection
        yield alias


@contextmanager
def dump(lab):
    with older_transaction(lab) as reader:
        lab.do(f"SET LOCAL idle_in_transaction_session_timeout = '{DEADLINE}s'", alias=reader.alias)
        yield


def serve():
    out, errors = StringIO(), StringIO()
    call_command("idempotency", "upkeep", "--forever", stdout=out, stderr=errors)
    assert errors.getvalue() == ""
    return out.getvalue()


def count_running(lab, statement):
    running = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE %s"
    return lab.ask(running, statement)


def serve_until(is_busy):
    """Run the service, which gets SIGTERM as soon as another thread finds it busy."""

    def terminate():
        eventually(is_busy, "the service is busy")
        signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)

    with Crowd(1) as crowd:
        terminating = crowd.start(terminate)
        said = serve()
        terminating.result(DEADLINE)
    return said


def make_slow_to_scan(lab, seconds):
    """Return a detached partition, and let the first scan take so long."""
    (name,) = make_past(lab, 2)
    # The scan compares the state of each row with a text, so it calls this operator.
    lab.do(
        f"DROP TABLE {name}",
        "CREATE SEQUENCE scans",
        "CREATE DOMAIN slow AS text",
        "CREATE FUNCTION differ(slow, slow) RETURNS boolean LANGUAGE sql AS"
        f" $$ SELECT pg_sleep(CASE nextval('scans') WHEN 1 THEN {seconds} ELSE 0 END) IS NULL $$",
        "CREATE OPERATOR <> (LEFTARG = slow, RIGHTARG = slow, FUNCTION = differ)",
        f"CREATE TABLE {name} AS SELECT 'sealed'::slow AS state, now() - interval '2 days' AS expires_at",
    )
    removal.announce_removal(connections[lab.aliases[0]], name)
    return name


def test_a_service_sweeps_beside_a_dump_and_prunes_after_it(lab, served, monkeypatch):
    (name,) = make_past(lab, 2)
    expire_in(lab, 2)
    keys, stale = Keys(lab.aliases[0]), new_claim()

    def pauses():
        with dump(lab):
            yield
            assert is_pending(lab, name)
            assert not count_running(lab, f"ALTER%{name} CONCURRENTLY")
            keys.own(stale)
            lab.do("UPDATE idempotency_key SET lease_expires_at = now() - interval '1 hour' WHERE state <> 'sealed'")
            yield
            assert (keys.count(stale), is_pending(lab, name)) == (0, True)
        yield
        signal.raise_signal(signal.SIGTERM)
        yield

    steps = pauses()
    next(steps)
    monkeypatch.setattr(Stop, "wait", lambda stop, seconds: next(steps))
    try:
        said = serve()
    finally:
        steps.close()
    assert (said.count("1 postponed"), said.count("1 dropped"), is_there(lab, name)) == (2, 1, False)


def test_sigterm_ends_the_wait_for_a_dump_and_requests_pass_the_half_detached_partition(lab, served):
    (name,) = make_past(lab, 2)
    (expired,) = expire_in(lab, 2)
    keys = Keys(lab.session(server={"lock_timeout": "100ms"}))
    earlier = keys.sealed(new_claim())
    with dump(lab):
        assert "postponed" not in serve_until(lambda: is_pending(lab, name))
        assert (is_pending(lab, name), count_running(lab, f"ALTER%{name} CONCURRENTLY")) == (True, 0)
    with Keys(lab.aliases[0]).atomic():
        lab.do(f"LOCK TABLE {name}")  # as each attempt to finalize does
        assert keys.claim(rival_of(earlier)).verdict is Verdict.FOUND
        for claim in (new_claim(), rival_of(expired)):
            assert keys.count(keys.sealed(claim)) == 1


def test_a_scan_may_take_longer_than_the_wait_for_other_transactions(lab, served, monkeypatch):
    name = make_slow_to_scan(lab, seconds=6)
    monkeypatch.setattr(Stop, "wait", lambda stop, seconds: signal.raise_signal(signal.SIGTERM))
    serve()
    assert (is_there(lab, name), lab.ask("SELECT last_value FROM scans")) == (False, 2)


def test_sigterm_ends_a_scan(lab, served):
    name = make_slow_to_scan(lab, seconds=DEADLINE)
    scan = f"SELECT EXISTS%{name} %"
    serve_until(lambda: count_running(lab, scan))
    assert (is_there(lab, name), count_running(lab, scan)) == (True, 0)
