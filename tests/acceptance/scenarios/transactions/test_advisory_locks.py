"""A lock protects what it protected without a key, and is free after the request."""

from contextlib import suppress
from functools import partial
from threading import Barrier

import pytest
from django.db import DataError, InternalError, connection, transaction

from django_idempotency import IdempotencyMode
from django_idempotency.functions import once
from django_idempotency.operations import operation
from tests.acceptance.scenarios.site import Handling, effect, rows
from tests.acceptance.scenarios.transaction_helpers import postgres_only
from tests.acceptance.scenarios.ways import Reply, every_framework, viewset
from tests.support.databases.advisory_locks import NumberRace, find_locks, locked, query, run_together

pytestmark = pytest.mark.usefixtures("committed")

_work = []


@once(key="{key}")
def run_function(key):
    _work[-1]()


@once(key="{key}")
@operation("tests.advisory_locks")
def run_phase(op, *, key):
    with suppress(DataError):
        op.phase("work", _work[-1])
    return op.finish(lambda: len(find_locks()))


def serve(site, work, way=viewset, **policy):
    site.add(way(Handling(lambda call: work() or Reply()), policy))
    site.client("ann")


def fail_under_lock():
    with locked():
        query("SELECT 1 / 0")


@postgres_only
@every_framework
def test_racing_views_get_different_numbers(site, way, mode):
    race = NumberRace(locked)
    serve(site, race.take_number, way, mode=mode)
    assert race.run(site.send) == ["1", "2"]


@postgres_only
@every_framework
@pytest.mark.parametrize("atomic_requests", [False, True])
def test_a_failed_query_frees_the_lock_of_the_view_only(site, way, mode, in_atomic_requests, atomic_requests):
    in_atomic_requests(atomic_requests)
    serve(site, fail_under_lock, way, mode=mode)
    site.client("ann").raise_request_exception = True
    with locked("7"), locked("8"):
        before = find_locks()
        with pytest.raises(DataError):
            site.send()
        assert find_locks() == before
    assert (find_locks(), connection.execute_wrappers) == ([], [])


@postgres_only
@pytest.mark.wide
class TestOnPostgres:
    @pytest.mark.parametrize("protected", [run_function, run_phase], ids=["function", "phase"])
    def test_racing_functions_get_different_numbers(self, protected):
        race = NumberRace(locked)
        _work[:] = [race.take_number]
        assert race.run(lambda key: protected(key=key)) == ["1", "2"]

    def test_a_failed_phase_frees_its_lock_before_the_next_step(self):
        _work[:] = [fail_under_lock]
        assert run_phase(key="a").data == 0

    def test_a_failed_function_in_a_view_frees_its_lock(self, site):
        def work():
            with pytest.raises(DataError):
                run_function("a")

        _work[:] = [fail_under_lock]
        serve(site, work)
        assert (site.send().status_code, find_locks()) == (201, [])

    @pytest.mark.parametrize("suffix", ["", "_shared"])
    @pytest.mark.parametrize("key", ["7", "-7", "9223372036854775807", "-1, -2147483647"])
    def test_the_same_lock_lasts_until_the_commit(self, site, key, suffix):
        seen = []

        def work():
            effect()
            with locked(key, suffix):
                effect()
                seen.append(find_locks())
            seen.append(find_locks())
            transaction.on_commit(lambda: seen.append(find_locks()))

        serve(site, work)
        site.send()
        inside, unlocked, committed = seen
        assert (len(inside), unlocked, committed) == (1, inside, [])

    def test_a_view_that_catches_an_error_under_a_lock_answers_as_without_a_key(self, site):
        def work():
            with locked(), suppress(DataError):
                query("SELECT 1 / 0")
            return Reply(400, {})

        serve(site, work)
        assert (site.send().status_code, find_locks()) == (400, [])

    def test_a_failed_unlock_that_does_more_ends_with_its_connection(self):
        def work():
            query("SELECT pg_advisory_lock(7)")
            try:
                query("SELECT 1 / 0")
            finally:
                query("SELECT 1; SELECT pg_advisory_unlock(7)")

        _work[:] = [work]
        with pytest.raises(InternalError):
            run_function("a")
        assert connection.connection is None

    @every_framework
    def test_a_deadlock_of_longer_locks_is_logged_and_can_be_retried(self, site, way, mode, caplog):
        orders = [("1", "2"), ("1", "2"), ("2", "1")]
        barrier = Barrier(2, timeout=20)

        def work():
            first, second = orders.pop()
            query("SELECT set_config('lock_timeout', '20s', true)")
            with locked("3", "_shared"):
                with locked(first):
                    effect()
                if orders:
                    barrier.wait()
                with locked(second):
                    pass

        serve(site, work, way, mode=mode)
        responses = run_together(partial(site.send, "a"), partial(site.send, "b"))
        keys = {response.status_code: key for key, response in zip("ab", responses, strict=True)}
        assert (sorted(keys), rows()) == ([201, 503], 1)
        assert (site.send(keys[503]).status_code, rows()) == (201, 2)
        assert sum("met a deadlock while its key kept" in message for message in caplog.messages) == 1

    @pytest.mark.parametrize("writes_first", [False, True])
    def test_two_readers_under_a_shared_lock_both_get_it_exclusively(self, site, mode, writes_first):
        both_read = Barrier(2, timeout=20)

        def work():
            query("SELECT set_config('lock_timeout', '20s', true)")
            if writes_first:
                effect()
            with locked("7", "_shared"):
                rows()
                both_read.wait()
            with locked("7"):
                effect()

        serve(site, work, mode=mode)
        responses = run_together(partial(site.send, "a"), partial(site.send, "b"))
        assert [response.status_code for response in responses] == [201, 201]

    def test_a_lock_under_repeatable_read_is_logged(self, site, caplog):
        def work():
            with locked():
                effect()

        serve(site, work, mode=IdempotencyMode.LEASED)
        site.send("a")
        assert "REPEATABLE READ" not in caplog.text
        query("SELECT set_config('default_transaction_isolation', 'repeatable read', false)")
        try:
            assert site.send("b").status_code == 201
        finally:
            connection.close()
        assert "REPEATABLE READ" in caplog.text


@pytest.mark.mariadb
@pytest.mark.parametrize(("schedule", "warnings"), [(lambda release: release(), 1), (transaction.on_commit, 0)])
def test_get_lock_is_logged_once_if_it_ends_before_the_commit(site, caplog, schedule, warnings):
    def work():
        query("SELECT GET_LOCK(DATABASE(), 5)")
        schedule(lambda: query("SELECT RELEASE_LOCK(DATABASE())"))

    serve(site, work)
    assert [site.send(key).status_code for key in "ab"] == [201, 201]
    assert sum("GET_LOCK()" in message for message in caplog.messages) == warnings
