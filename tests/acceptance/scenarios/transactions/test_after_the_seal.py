"""Code of a project that runs between the seal and its COMMIT: hooks of other databases, wrappers, and log handlers.

Where it breaks the transaction, Django and PostgreSQL roll back and raise nothing, and the answer says 201. So
does MariaDB in a deadlock.
"""

import contextlib
import logging

import psycopg
import pytest
from django.contrib.auth.models import Group
from django.db import Error, IntegrityError, connection, connections, transaction
from django.http import StreamingHttpResponse
from django.test.utils import CaptureQueriesContext

from django_idempotency import Decision, IdempotencyMode, OutcomeRules
from django_idempotency.core.errors import BrokenTransaction
from django_idempotency.core.states import ClaimVersion
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.operations.definitions import registry
from django_idempotency.recovery import decisions
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers, api_exception, raises
from tests.acceptance.scenarios.ways import WAYS, Reply
from tests.support.databases.claim_queries import is_claim
from tests.support.databases.keys import Keys, new_claim
from tests.support.payments.outside import lapse

pytestmark = [
    pytest.mark.usefixtures("committed"),
    pytest.mark.skipif("connection.vendor == 'sqlite'", reason="it undoes a failed statement alone"),
]


def fails_and_swallows(*_):
    """What audit code does to the transaction that it finds open."""
    with contextlib.suppress(Error), connection.cursor() as cursor:
        cursor.execute("SELECT 1/0")


def marks_for_rollback(*_):
    with contextlib.suppress(LookupError), transaction.atomic(savepoint=False):
        raise LookupError


def rolls_back(*_):
    connection.connection.rollback()


postgres_only = pytest.mark.skipif("connection.vendor != 'postgresql'", reason="this is about PostgreSQL")
breaking = pytest.mark.parametrize(
    "breaks", [pytest.param(fails_and_swallows, marks=postgres_only), marks_for_rollback, rolls_back]
)


def after_each_seal(act):
    return after_statements(act, "idempotency_seal", "UPDATE `idempotency_key` SET `state`")


@contextlib.contextmanager
def after_statements(act, *texts):
    """A wrapper of the project's that does something of its own behind each statement with one of these texts."""

    def wrap(execute, sql, params, many, context):
        result = execute(sql, params, many, context)
        if any(text in sql for text in texts):
            act()
        return result

    with connection.execute_wrapper(wrap):
        yield


@breaking
def test_a_wrapper_that_ends_the_transaction_is_no_success(site, mode, breaks):
    site.add(WAYS["function"](Handling(answers()), {"mode": mode}))
    with after_each_seal(breaks):
        assert problem(site.send()) == "broken-transaction"
    assert (rows(), records()) == (0, 0)
    first = site.send()
    assert first.status_code == 201
    assert_replays(site.send(), first)


@pytest.mark.wide
def test_a_refusal_is_not_sealed_if_a_wrapper_has_kept_its_writes_from_being_undone(site):
    def break_before_rollback(execute, sql, *arguments):
        if sql.startswith("ROLLBACK TO"):
            marks_for_rollback()
        return execute(sql, *arguments)

    site.add(WAYS["viewset"](Handling(raises(lambda: api_exception(402))), {"rollback_on_exception": True}))
    with connection.execute_wrapper(break_before_rollback):
        assert (site.send().status_code, rows(), records()) == (503, 0, 0)
    assert (site.send().status_code, rows(), records()) == (402, 0, 1)


@pytest.mark.wide
def test_a_view_that_closes_its_connection_under_a_wrapper_keeps_its_refusal(site):
    def close_and_decline():
        connection.close()
        return api_exception(402)

    site.add(WAYS["viewset"](Handling(raises(close_and_decline)), {}))
    with connection.execute_wrapper(lambda execute, *arguments: execute(*arguments)):
        assert (site.send().status_code, rows(), records()) == (402, 0, 0)


def commits(*_):
    connection.connection.commit()


def test_a_wrapper_that_commits_leaves_the_answer(site, mode):
    site.add(WAYS["function"](Handling(answers()), {"mode": mode}))
    with after_each_seal(commits):
        first = site.send()
    assert first.status_code == 201
    assert_replays(site.send(), first)
    assert rows() == 1


@pytest.fixture
def interrupting(monkeypatch):
    """Raises at the next COMMIT, before that is sent, as a signal or a time limit does."""
    if connection.vendor != "postgresql":
        pytest.skip("this is about PostgreSQL")

    def interrupt(connection):
        monkeypatch.undo()
        raise LookupError

    return lambda: monkeypatch.setattr(psycopg.Connection, "commit", interrupt)


def test_a_commit_that_was_interrupted_is_no_success(site, mode, interrupting):
    """Django leaves the transaction open, and in there is the seal."""
    site.add(WAYS["function"](Handling(answers()), {"mode": mode}))
    with after_each_seal(interrupting):
        assert problem(site.send()) == "outcome-unknown"
    assert (rows(), records("sealed")) == (0, 0)


@pytest.mark.parametrize("hook", [fails_and_swallows, lambda: 1 / 0], ids=["breaks", "raises"])
def test_hooks_of_another_database_wait_for_the_last_commit(site, in_atomic_requests, other, mode, hook):
    in_atomic_requests(True, "default")
    in_atomic_requests(True, other)

    def handle(call):
        transaction.on_commit(hook, using=other)
        return answers()(call)

    handler = Handling(handle)
    site.add(WAYS["function"](handler, {"mode": mode}))
    first = site.send()
    assert first.status_code == 201
    assert_replays(site.send(), first)
    assert (handler.entered, rows()) == (1, 1)


class Breaks(logging.Handler):
    """A log handler that writes to the database, and fails, wherever something about a seal is logged."""

    def emit(self, record):
        message = record.getMessage()
        if connection.in_atomic_block and "seal" in message and not is_claim(message):
            marks_for_rollback()


@pytest.fixture
def breaking_handler():
    handler = Breaks()
    levels = {logger: logger.level for logger in map(logging.getLogger, ("django_idempotency", "django.db.backends"))}
    for logger in levels:
        logger.addHandler(handler)
        logger.setLevel(logging.DEBUG)
    yield
    for logger, level in levels.items():
        logger.setLevel(level)
        logger.removeHandler(handler)


@postgres_only
def test_hooks_run_though_a_log_handler_fails_behind_the_commit(site, mode, breaking_handler):
    ran = []

    def handle(call):
        transaction.on_commit(lambda: ran.append("hook"))
        return answers()(call)

    site.add(WAYS["function"](Handling(handle), {"mode": mode}))
    with CaptureQueriesContext(connection):  # which has them logged, as DEBUG does
        first = site.send()
    assert first.status_code == 201
    assert_replays(site.send(), first)
    assert ran == ["hook"]


@pytest.mark.wide
def test_a_log_handler_that_fails_at_the_commit_of_another_database_is_no_success(
    site, in_atomic_requests, other, mode, caplog, monkeypatch
):
    def emit(record):
        if handler.entered and getattr(record, "sql", None) == "COMMIT":
            marks_for_rollback()

    in_atomic_requests(True, other)
    handler = Handling(answers())
    site.add(WAYS["function"](handler, {"mode": mode}))
    caplog.set_level(logging.DEBUG, "django.db.backends")
    monkeypatch.setattr(caplog.handler, "emit", emit)
    with CaptureQueriesContext(connections[other]):  # which has its COMMIT logged, as DEBUG does
        assert problem(site.send()) == "broken-transaction"
    assert (rows(), records()) == (0, 0)


def finishes(site):
    name = "scenarios.after_the_seal"
    registry.pop(name, None)
    pay = operation(name)(lambda op: op.finish(lambda: {"memo": effect().memo}))
    handler = Handling(lambda call: Reply(pay().status))
    site.add(WAYS["function"](handler, {"mode": IdempotencyMode.PHASED}))
    return handler


def test_an_operation_ends_without_a_log_handler_in_between(site, breaking_handler):
    handler = finishes(site)
    first = site.send()
    assert first.status_code == 201
    assert_replays(site.send(), first)
    assert (handler.entered, rows()) == (1, 1)


@breaking
def test_an_operation_whose_last_transaction_was_ended_has_not_finished(site, breaks):
    finishes(site)
    with after_each_seal(breaks):
        assert problem(site.send()) == "broken-transaction"
    assert (rows(), records()) == (0, 0)


def test_an_operation_whose_last_commit_was_interrupted_has_not_finished(site, interrupting):
    finishes(site)
    with after_each_seal(interrupting):
        assert site.send().status_code == 500
    assert (rows(), records()) == (0, 0)


@breaking
def test_a_person_is_not_told_that_a_lost_decision_was_carried_out(breaks):
    claim = Keys("default").own(new_claim())
    key = lapse(IdempotencyKey.objects.get(pk=claim.id))
    seen = ClaimVersion(key.id, key.owner_token, key.lease_expires_at)
    with pytest.raises(BrokenTransaction):
        decisions.resolve_by_person("default", seen, breaks, status=201, data={})
    assert records("in_flight") == 1


@postgres_only
def test_a_wrapper_cannot_break_another_database_while_constraints_are_checked(site, in_atomic_requests, other):
    in_atomic_requests(True, "default")
    in_atomic_requests(True, other)

    def write_to_other(call):
        Transfer.objects.using(other).create(kind=Transfer.Kind.DEPOSIT)
        return Reply(201, {})

    site.add(WAYS["function"](Handling(write_to_other), {}))
    with after_statements(lambda: transaction.set_rollback(True, using=other), "CONSTRAINTS"):
        assert (site.send().status_code, rows()) == (201, 1)


@postgres_only
@pytest.mark.parametrize("status", [201, 200], ids=["sealed", "released"])
def test_a_database_that_the_view_has_not_used_gets_no_statement(site, in_atomic_requests, other, third, status):
    """Behind a pooler it would take a connection, and requests could wait for each other's for ever."""
    for alias in ("default", other, third):
        in_atomic_requests(True, alias)

    def read_times():
        with connection.cursor() as cursor:
            sessions = [connections[alias].connection.info.backend_pid for alias in (other, third)]
            cursor.execute("SELECT pg_stat_clear_snapshot()")
            cursor.execute("SELECT query_start FROM pg_stat_activity WHERE pid = ANY(%s) ORDER BY pid", [sessions])
            return cursor.fetchall()

    def handle(call):
        before.extend(read_times())
        return Reply(status, {})

    before = []
    site.add(WAYS["function"](Handling(handle), {"outcomes": OutcomeRules(by_status={200: Decision.RELEASE})}))
    assert (site.send().status_code, records(), read_times()) == (status, status == 201, before)


@postgres_only
@pytest.mark.parametrize("status", [201, pytest.param(402, marks=pytest.mark.wide)])
def test_nothing_is_kept_if_the_last_statement_breaks_another_database(site, in_atomic_requests, other, status):
    in_atomic_requests(True, "default")
    in_atomic_requests(True, other)

    site.add(WAYS["function"](Handling(answers(status)), {}))
    site.client("ann")
    with after_statements(lambda: transaction.set_rollback(True, using=other), "RELEASE"):
        assert (problem(site.send()), rows()) == ("broken-transaction", 0)


@postgres_only
@pytest.mark.wide
def test_nothing_is_kept_if_the_stream_of_a_refusal_breaks_another_database(site, in_atomic_requests, other):
    def chunks():
        with contextlib.suppress(IntegrityError):
            Group.objects.using(other).bulk_create([Group(name="twice"), Group(name="twice")])
        yield b"declined"

    def decline(call):
        effect()
        return StreamingHttpResponse(chunks(), status=402)

    in_atomic_requests(True, "default")
    in_atomic_requests(True, other)
    site.add(WAYS["function"](Handling(decline), {}))
    assert (problem(site.send()), rows(), records()) == ("broken-transaction", 0, 0)


@postgres_only
def test_a_refusal_may_follow_an_error_on_one_of_three_databases(site, in_atomic_requests, other, third):
    def refuse(call):
        with contextlib.suppress(IntegrityError):
            Group.objects.using(third).bulk_create([Group(name="twice"), Group(name="twice")])
        return Reply(409, {})

    for alias in ("default", other, third):
        in_atomic_requests(True, alias)
    site.add(WAYS["function"](Handling(refuse), {}))
    assert site.send().status_code == 409


@postgres_only
def test_no_database_commits_before_one_that_a_wrapper_has_broken_under_a_refusal(site, in_atomic_requests, other):
    in_atomic_requests(True, "default")
    in_atomic_requests(True, other)

    def decline(call):
        Transfer.objects.using(other).create(kind=Transfer.Kind.DEPOSIT)
        return Reply(402, {})

    site.add(WAYS["function"](Handling(decline), {}))
    site.client("ann")
    with after_statements(fails_and_swallows, "RELEASE"):
        assert (problem(site.send()), rows()) == ("broken-transaction", 0)
