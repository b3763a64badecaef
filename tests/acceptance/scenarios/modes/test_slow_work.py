"""Slow work succeeds by default, its client gets the answer soon, and work that is cut off is not repeated in vain."""

import time
from datetime import timedelta

import pytest
from django.db import Error, connection
from django.utils import timezone
from rest_framework.views import APIView

from django_idempotency import IdempotencyMode
from django_idempotency.core.errors import Held, InProgress, OutcomeUnknown, SilentTooLong
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.ways import Reply, function, viewset
from tests.support.timing.crowds import Crowd
from tests.support.timing.silence import outlast_the_limit
from tests.support.timing.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed")]
postgres_only = pytest.mark.skipif("connection.vendor != 'postgresql'", reason="only PostgreSQL limits silence")

SECOND = timedelta(seconds=1)


def show(name):
    with connection.cursor() as cursor:
        cursor.execute(f"SHOW {name}")
        return cursor.fetchone()[0]


@pytest.fixture
def short_lease(settings):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"LEASE": SECOND}


@pytest.fixture
def short_cap(settings, short_lease):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"RENEWAL_CAP": SECOND}


def test_a_view_may_be_silent_for_longer_than_its_lease(site, short_lease):
    def handle(call):
        time.sleep(1.3)
        return Reply(201, {"row": str(effect().pk)})

    site.add(viewset(Handling(handle), {}))
    first = site.send()
    assert_replays(site.send(), first)
    assert (first.status_code, rows()) == (201, 1)


@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="SQLite renews no lease")
@pytest.mark.parametrize("claims_on", ["its own connection", "a second connection"])
def test_an_at_most_once_view_keeps_its_lease_while_it_sends_queries_and_loses_it_in_silence(
    site, settings, in_atomic_requests, claims_on
):
    def initial(self, request, *args, **kwargs):
        APIView.initial(self, request, *args, **kwargs)
        if not handler.entered:
            effect()

    def is_leased_beyond_cap():
        key = IdempotencyKey.objects.get()
        return key.lease_expires_at - key.claimed_at > 5.5 * SECOND

    def retry():
        return problem(crowd.start(site.send).result())

    def work(call):
        eventually(is_leased_beyond_cap, "the lease is renewed after RENEWAL_CAP", within=15, pause=0.05)
        problems.append(retry())
        eventually(lambda: retry() == "interrupted", "the silent view loses its lease", pause=0.2)
        return Reply(201)

    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"LEASE": 3 * SECOND, "RENEWAL_CAP": 1.5 * SECOND}
    in_atomic_requests(claims_on == "a second connection")
    handler, problems = Handling(work), []
    site.add(viewset(handler, {"mode": "at_most_once", "max_wait": SECOND / 100}, initial=initial))
    with Crowd() as crowd:
        first = site.send()
    assert (first.status_code, problems) == (201, ["in-progress"])
    assert_replays(site.send(), first)


@postgres_only
@pytest.mark.parametrize(
    ("setting", "fields", "limit"),
    [
        ({}, {}, "15min"),
        ({"LEASE": 30 * SECOND}, {}, "15min"),
        ({}, {"lease": 7 * SECOND}, "15min"),
        ({"LEASE": 90 * SECOND, "RENEWAL_CAP": 40 * SECOND}, {}, "40s"),
    ],
)
def test_only_the_renewal_cap_limits_the_silence_of_an_atomic_view(site, settings, setting, fields, limit):
    settings.IDEMPOTENCY = setting
    site.add(viewset(Handling(lambda call: Reply(201, {"limit": show("idle_in_transaction_session_timeout")})), fields))
    assert site.send().json() == {"limit": limit}


@postgres_only
def test_the_server_probes_the_host_only_while_the_view_runs(site, mode):
    def read():
        with connection.cursor() as cursor:
            # Not their values, which are 0 on a Unix socket.
            cursor.execute("SELECT count(*) FROM pg_settings WHERE name ~ '^tcp_' AND source = 'session'")
            return cursor.fetchone()[0]

    site.add(viewset(Handling(lambda call: Reply(201, {"set": read()})), {"mode": mode}))
    assert (site.send().json(), read()) == ({"set": 4}, 0)


@postgres_only
@pytest.mark.parametrize("way", [viewset, function])
@pytest.mark.parametrize("then", ["returns", "writes", "swallows the error"])
def test_a_view_that_our_limit_cuts_off_invites_no_retry(site, short_cap, mode, way, then, caplog):
    def handle(call):
        effect()
        outlast_the_limit()
        try:
            return Reply(201, {} if then == "returns" else {"row": str(effect().pk)})
        except Error:
            if then == "writes":
                raise
            return Reply(400, {})

    site.add(way(Handling(handle), {"mode": mode}))
    response = site.send()
    assert (response.status_code, problem(response), response.get("Retry-After")) == (500, "silent-too-long", None)
    assert "raise IDEMPOTENCY['RENEWAL_CAP']" in caplog.text
    assert (rows(), records()) == (0, 0)


@postgres_only
def test_a_function_that_our_limit_cuts_off_names_the_setting(short_cap):
    @once(key="{order}", name="tests.slow.cut_off", mode=IdempotencyMode.ATOMIC)
    def bill(order):
        outlast_the_limit()

    with pytest.raises(SilentTooLong, match="RENEWAL_CAP"):
        bill(7)


@postgres_only
def test_an_operation_whose_phase_is_cut_off_three_times_needs_review(short_cap, no_operations):
    @once(key="{order}")
    @operation("tests.slow.phase")
    def bill(op, *, order):
        op.phase("begin", lambda: None)
        op.phase("render", outlast_the_limit)

    for _ in range(3):
        with pytest.raises(OutcomeUnknown):
            bill(order=7)
    IdempotencyKey.objects.update(lease_expires_at=timezone.now() - SECOND)
    with pytest.raises(Held):
        bill(order=7)
    assert "RENEWAL_CAP" in IdempotencyKey.objects.get().held_reason


@pytest.mark.parametrize("age", [2, 600])
def test_a_duplicate_waits_as_long_as_the_claim_has_run(no_operations, age):
    @once(key="{order}", name=f"tests.slow.duplicate_{age}")
    @operation("tests.slow.duplicate", lease=timedelta(hours=1))
    def bill(op, *, order):
        op.call("ask", lambda key: 1 / 0)

    with pytest.raises(OutcomeUnknown):
        bill(order=7)
    IdempotencyKey.objects.update(claimed_at=timezone.now() - age * SECOND)
    with pytest.raises(InProgress) as refused:
        bill(order=7)
    assert age <= refused.value.retry_after < age + 60
