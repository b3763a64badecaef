"""The savepoint that undoes a view's writes and keeps its claim: one promise, kept in two ways."""

from contextlib import contextmanager, nullcontext, suppress
from unittest.mock import Mock

import pytest
from django.db import Error, IntegrityError, connections, transaction
from psycopg import IsolationLevel
from psycopg.pq import TransactionStatus

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.claims.claim_or_replay import claim_key
from django_idempotency.claims.keyed_request import KeyedRequest
from django_idempotency.conf import current
from django_idempotency.core.errors import BrokenTransaction
from django_idempotency.core.fingerprint import Content, EmptyBody
from django_idempotency.core.states import Verdict
from django_idempotency.internals.django.db import cannot_commit, within_test_case
from django_idempotency.internals.django.db_savepoints import NestedSavepoint, SentSavepoint
from django_idempotency.internals.psycopg import awaits_begin
from django_idempotency.storage.round_trips import savepoint_on
from django_idempotency.transactions.connecting import own_connection
from django_idempotency.transactions.errors import transient_cause
from django_idempotency.transactions.own_sql import transaction_on
from django_idempotency.transactions.request import RequestTransactions
from tests.support.databases.keys import CREATED, Keys, new_claim, rival_of
from tests.support.databases.laboratory import LaboratoryFile
from tests.support.sending.results import result_of

pytestmark = pytest.mark.wide


class Bench:
    """A session with a table to write to, and one kind of savepoint."""

    def __init__(self, alias, kind):
        self.alias = alias
        self.connection = connections[alias]
        self.kind = kind

    def savepoint(self):
        """Set one, as the claim does."""
        made = self.kind(self.connection)
        if made.statement is not None:
            with self.connection.cursor() as cursor:
                cursor.execute(f"SELECT 1; {made.statement}")
        made.enter()
        return made

    def atomic(self, **how):
        return transaction.atomic(using=self.alias, **how)

    def write(self, word):
        with self.connection.cursor() as cursor:
            cursor.execute("INSERT INTO words VALUES (%s)", [word])

    def fail(self):
        with pytest.raises(Error):
            self.write(None)

    def words(self):
        with self.connection.cursor() as cursor:
            cursor.execute("SELECT word FROM words ORDER BY word")
            return [word for (word,) in cursor.fetchall()]

    def on_commit(self, act):
        transaction.on_commit(act, using=self.alias)


KINDS = {
    "travelling": ("shared_lab", SentSavepoint),
    "nested": ("sqlite_file", NestedSavepoint),
}


@pytest.fixture(params=KINDS)
def bench(request, django_db_blocker):
    source, kind = KINDS[request.param]
    with django_db_blocker.unblock():
        place = request.getfixturevalue(source)
        place = LaboratoryFile(place) if isinstance(place, str) else place
        made = Bench(place.session(), kind)
        with made.connection.cursor() as cursor:
            cursor.execute("CREATE TABLE words (word varchar(20) NOT NULL)")
        yield made
        if made.connection.in_atomic_block:
            made.connection.close()
            made.connection.in_atomic_block = False
        with made.connection.cursor() as cursor:
            cursor.execute("DROP TABLE words")
        place.close()


def test_what_was_written_since_is_undone_and_what_was_before_stays(bench):
    with bench.atomic():
        bench.write("claim")
        savepoint = bench.savepoint()
        for word in ("view", "again"):
            bench.write(word)
            savepoint.undo()
            assert bench.words() == ["claim"]
        bench.write("seal")
        for _ in range(2):
            savepoint.leave()
            assert bench.connection.savepoint_ids == [], "the bookkeeping of Django is as before"
        assert len(bench.connection.atomic_blocks) == 1
    assert bench.words() == ["claim", "seal"]
    assert not bench.connection.in_atomic_block


def test_a_rolled_back_transaction_takes_all_with_it(bench):
    with bench.atomic():
        bench.write("claim")
        savepoint = bench.savepoint()
        bench.write("view")
        savepoint.leave(rolling_back=True)
        transaction.set_rollback(True, using=bench.alias)
    assert bench.words() == []


def test_a_transaction_that_could_not_have_committed_is_clean_again(bench):
    with bench.atomic():
        bench.write("claim")
        savepoint = bench.savepoint()
        for spoil in (bench.fail, lambda: transaction.set_rollback(True, using=bench.alias)):
            bench.write("view")
            spoil()
            savepoint.undo()
            assert not cannot_commit(bench.connection)
        bench.write("seal")
        savepoint.leave()
    assert bench.words() == ["claim", "seal"]


def test_blocks_of_the_view_inside_it_are_its_own_business(bench):
    with bench.atomic():
        savepoint = bench.savepoint()
        with bench.atomic():
            bench.write("kept")
        with suppress(IntegrityError), bench.atomic():
            bench.write("lost")
            bench.write(None)
        assert bench.words() == ["kept"]
        with bench.atomic(), bench.atomic():
            bench.write("deep")
        savepoint.undo()
        assert bench.words() == []
        with bench.atomic():
            bench.write("seal")
        savepoint.leave()
    assert bench.words() == ["seal"]


def test_hooks_of_what_was_undone_do_not_fire_and_all_others_do(bench):
    fired = []
    with bench.atomic():
        bench.on_commit(lambda: fired.append("before"))
        savepoint = bench.savepoint()
        bench.on_commit(lambda: fired.append("undone"))
        with bench.atomic():
            bench.on_commit(lambda: fired.append("undone in a block of the view"))
        savepoint.undo()
        bench.on_commit(lambda: fired.append("after"))
        with bench.atomic():
            bench.on_commit(lambda: fired.append("after, in a block"))
        savepoint.leave()
        bench.on_commit(lambda: fired.append("last"))
        assert fired == []
    assert fired == ["before", "after", "after, in a block", "last"]


def test_where_nothing_was_undone_all_is_committed_and_hooks_fire_once(bench):
    fired = []
    with bench.atomic():
        bench.on_commit(lambda: fired.append("before"))
        savepoint = bench.savepoint()
        bench.write("view")
        bench.on_commit(lambda: fired.append("view"))
        savepoint.leave()
    assert (fired, bench.words()) == (["before", "view"], ["view"])


def test_hooks_of_a_request_survive_what_the_next_one_in_the_same_test_undoes(bench):
    fired = []
    with bench.atomic():  # a TestCase's
        for number, undone in enumerate([False, True, False, True]):
            with bench.atomic():
                savepoint = bench.savepoint()
                bench.on_commit(lambda number=number: fired.append(number))
                if undone:
                    savepoint.undo()
                savepoint.leave()
    assert fired == [0, 2]


def test_a_savepoint_that_was_never_set_is_forgotten_without_harm(bench):
    with bench.atomic():
        bench.write("claim")
        bench.kind(bench.connection).leave()
    assert bench.words() == ["claim"]


def test_its_text_is_the_same_for_each_request_so_that_the_driver_can_keep_it(shared_lab):
    alias = shared_lab.session()
    texts = set()
    for _ in range(5):
        with transaction.atomic(using=alias):
            savepoint = SentSavepoint(connections[alias])
            texts.add(savepoint.statement)
            transaction.on_commit(lambda: None, using=alias)
    assert len(texts) == 1


# --- BEGIN, savepoint and claim in one go ---


def claim_at_the_start(keys, claim):
    """As an ATOMIC request does: nothing was sent in this transaction yet."""
    savepoint = SentSavepoint(connections[keys.alias])
    answer = keys.store.claim(claim, watch_transaction=False, savepoint_after=savepoint)
    if answer.verdict is Verdict.CLAIMED:
        savepoint.enter()
    return savepoint, answer


def status_of(alias):
    return connections[alias].connection.info.transaction_status


def test_a_transaction_that_began_with_the_claim_ends_like_any_other(shared_lab):
    keys = Keys(shared_lab.session())
    connections[keys.alias].ensure_connection()
    for end in (keys.atomic, keys.undone):
        claim = new_claim()
        with end():
            assert awaits_begin(connections[keys.alias])
            savepoint, _ = claim_at_the_start(keys, claim)
            assert status_of(keys.alias) == TransactionStatus.INTRANS
            assert not awaits_begin(connections[keys.alias])
            savepoint.undo()
            savepoint.leave()
        assert status_of(keys.alias) == TransactionStatus.IDLE
        assert connections[keys.alias].connection.autocommit
        assert (keys.store.find(claim.id) is not None) is (end == keys.atomic)


def test_no_second_begin_is_sent_where_the_transaction_is_under_way(shared_lab):
    keys = Keys(shared_lab.session())
    keys.store.find(new_claim().id)
    notices = []
    connections[keys.alias].connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    with keys.atomic():
        keys.store.find(new_claim().id)
        claim_at_the_start(keys, new_claim())[0].leave()
    with keys.atomic():
        claim_at_the_start(keys, new_claim())[0].leave()
    assert notices == []


def test_a_claim_that_fails_with_the_begin_leaves_a_usable_session(shared_lab):
    keys, administrator = Keys(shared_lab.session()), shared_lab.session()
    keys.own(new_claim())
    shared_lab.do("BEGIN", "LOCK TABLE idempotency_key_in_flight IN SHARE MODE", alias=administrator)
    with pytest.raises(Error), keys.atomic():
        claim_at_the_start(keys, new_claim(max_wait=0.05))
    assert status_of(keys.alias) == TransactionStatus.IDLE
    assert connections[keys.alias].connection.autocommit
    shared_lab.do("ROLLBACK", alias=administrator)
    keys.own(new_claim())


def test_a_claim_that_waited_in_vain_with_the_begin_leaves_a_usable_session(shared_lab):
    owner, rival, claim = Keys(shared_lab.session()), Keys(shared_lab.session()), new_claim()
    rival.store.find(claim.id)
    with owner.atomic():
        owner.own(claim)
        with rival.undone():
            _, answer = claim_at_the_start(rival, rival_of(claim, max_wait=0.02))
            assert answer.verdict is Verdict.WAITED
            rival.own(new_claim())
    assert status_of(rival.alias) == TransactionStatus.IDLE


def test_a_session_that_ended_before_the_begin_is_an_error_and_the_next_one_works(shared_lab):
    keys = Keys(shared_lab.session())
    pid = shared_lab.ask("SELECT pg_backend_pid()", alias=keys.alias)
    shared_lab.do(f"SELECT pg_terminate_backend({pid}, 5000)")
    with pytest.raises(Error), keys.atomic():
        claim_at_the_start(keys, new_claim())
    connections[keys.alias].close_if_unusable_or_obsolete()
    with keys.atomic():
        claim_at_the_start(keys, new_claim())[0].leave()


def test_a_begin_that_says_more_is_left_to_the_driver(shared_lab):
    for level, verdict in (("READ_COMMITTED", Verdict.CLAIMED), ("SERIALIZABLE", Verdict.WRONG_ISOLATION)):
        keys = Keys(shared_lab.session(options={"isolation_level": IsolationLevel[level]}))
        connections[keys.alias].ensure_connection()
        with keys.undone():
            assert not awaits_begin(connections[keys.alias])
            assert claim_at_the_start(keys, new_claim())[1].verdict is verdict


def test_nothing_awaits_a_begin_outside_of_a_transaction_or_elsewhere(shared_lab, sqlite_file):
    file = LaboratoryFile(sqlite_file)
    for alias in (shared_lab.session(), file.session()):
        assert not awaits_begin(connections[alias]), "not even connected"
        connections[alias].ensure_connection()
        assert not awaits_begin(connections[alias])
    file.close()


# --- which one ---


def connected(alias):
    connections[alias].ensure_connection()
    return connections[alias]


def test_it_travels_only_where_several_statements_can_share_a_round_trip(shared_lab, sqlite_file):
    file = LaboratoryFile(sqlite_file)
    binding = shared_lab.session(options={"server_side_binding": True})
    assert isinstance(savepoint_on(connected(binding)), NestedSavepoint)
    assert isinstance(savepoint_on(connected(file.session())), NestedSavepoint)
    watched = connected(shared_lab.session())
    with watched.execute_wrapper(lambda execute, *arguments: execute(*arguments)):
        assert isinstance(savepoint_on(watched), NestedSavepoint)
    assert isinstance(savepoint_on(watched), SentSavepoint)
    file.close()


def tells_the_database_who_asks(execute, sql, params, many, context):
    """A wrapper as audit packages install it: a statement in front, and then the answer of the last one."""
    if sql.startswith("SELECT"):
        sql, params = f"SELECT set_config('audit.who', %s, true); {sql}", ("ann", *(params or ()))
    result = execute(sql, params, many, context)
    while context["cursor"].nextset():
        pass
    return result


def test_nothing_travels_through_a_wrapper_of_the_projects(shared_lab, settings):
    alias = shared_lab.session()
    with connections[alias].execute_wrapper(tells_the_database_who_asks), owned_key(settings, alias) as execution:
        assert shared_lab.ask("SELECT current_setting('audit.who')", alias=alias) == "ann"
        execution._undo()
        execution.finish(result_of(201, lambda: CREATED))
    assert records(shared_lab, alias) == 1
    assert connections[alias].savepoint_ids == []


# --- what a transaction is in ---


def test_a_transaction_that_cannot_commit_is_recognised(shared_lab):
    alias = shared_lab.session()
    connection = connections[alias]
    connection.ensure_connection()
    assert not cannot_commit(connection)
    for statement in ("SELECT 1/0", "SELECT pg_terminate_backend(pg_backend_pid())"):
        with transaction.atomic(using=alias):
            assert not cannot_commit(connection)
            with pytest.raises(Error), connection.cursor() as cursor:
                cursor.execute(statement)
            assert not connection.needs_rollback, "Django itself has not noticed"
            assert cannot_commit(connection), statement
            transaction.set_rollback(True, using=alias)
            assert cannot_commit(connection)
        connection.close_if_unusable_or_obsolete()
    with transaction.atomic(using=alias):
        connection.close()
        assert cannot_commit(connection)


def test_the_block_of_a_test_case_is_recognised(shared_lab):
    alias = shared_lab.session()
    assert not within_test_case(connections[alias])
    block = transaction.atomic(using=alias)
    block._from_testcase = True
    with block:
        assert within_test_case(connections[alias])
        with transaction.atomic(using=alias):
            assert not within_test_case(connections[alias])
    assert not within_test_case(connections[alias])


def test_errors_that_a_repetition_gets_past_are_told_from_those_it_does_not(shared_lab):
    for statement, reason in (
        ("SELECT 1/0", None),
        ("DO $$ BEGIN RAISE SQLSTATE '40001'; END $$", "could not be serialized"),
        ("DO $$ BEGIN RAISE SQLSTATE '40P01'; END $$", "deadlock"),
        ("SET statement_timeout = '1ms'; SELECT pg_sleep(10)", "cancelled"),
        ("SELECT pg_terminate_backend(pg_backend_pid())", "a connection was lost"),
    ):
        with pytest.raises(Error) as failed:
            shared_lab.do(statement)
        said = transient_cause(failed.value)
        assert said is None if reason is None else reason in said, statement
    assert transient_cause(ValueError()) is None


def test_a_statement_that_the_driver_refuses_to_send_is_no_outage(shared_lab):
    alias = shared_lab.session(options={"server_side_binding": True})
    with pytest.raises(Error, match="number of parameters") as failed, connections[alias].cursor() as cursor:
        cursor.execute(f"SELECT 1 IN ({', '.join(['%s'] * 2**16)})", [1] * 2**16)
    assert transient_cause(failed.value) is None
    connections[alias].connection.pgconn.send_query(b"SELECT 1")  # as if a task's time limit had come during it
    with pytest.raises(Error, match="already in progress") as failed:
        shared_lab.do("SELECT 2", alias=alias)
    assert transient_cause(failed.value) is None


# --- connections of our own ---


def test_a_connection_of_our_own_is_another_session_in_autocommit_and_ends(shared_lab):
    alias = shared_lab.session(options={"pool": {"min_size": 1}})
    connections[alias].settings_dict["OPTIONS"].pop("pool")
    with transaction.atomic(using=alias):
        with own_connection(alias) as connection:
            assert connection.get_autocommit()
            with connection.cursor() as cursor:
                cursor.execute("SELECT pg_backend_pid()")
                (other,) = cursor.fetchone()
        assert connection.connection is None
        assert shared_lab.ask("SELECT pg_backend_pid()", alias=alias) != other


def test_a_connection_of_our_own_stays_out_of_the_projects_pool(shared_lab):
    alias = shared_lab.session(options={"pool": True})
    with own_connection(alias) as connection:
        assert "pool" not in connection.settings_dict["OPTIONS"]
    assert connections[alias].settings_dict["OPTIONS"]["pool"] is True, "the project's own settings stay"
    del connections[alias]  # its pool was never opened


def test_a_connection_of_our_own_waits_for_no_host_that_has_vanished(shared_lab):
    for options, seconds in ({}, 5), ({"connect_timeout": 3}, 3):
        with own_connection(shared_lab.session(options=options)) as connection:
            assert connection.get_connection_params()["connect_timeout"] == seconds


def test_a_transaction_on_it_commits_or_leaves_nothing(shared_lab):
    kept, lost = new_claim(), new_claim()
    alias = shared_lab.aliases[0]
    for claim in (kept, lost):
        with own_connection(alias) as connection, suppress(LookupError), transaction_on(connection):
            with connection.cursor() as cursor:
                cursor.execute(
                    "INSERT INTO idempotency_outcome_count (minute, endpoint, outcome, n) VALUES (now(), %s, 'new', 1)",
                    [claim.key],
                )
            if claim is lost:
                raise LookupError
    found = shared_lab.rows(
        "SELECT endpoint FROM idempotency_outcome_count WHERE endpoint IN (%s, %s)", kept.key, lost.key
    )
    assert found == [(kept.key,)]


# --- as a request meets it ---


@contextmanager
def owned_key(settings, alias):
    settings.IDEMPOTENCY = {"DATABASES": ["default", alias]}
    policy = current().resolve(IdempotencyPolicy(using=alias, mode=IdempotencyMode.ATOMIC))
    content = Content(method="POST", principal="", body=EmptyBody())
    request = KeyedRequest("auth.user:5 charge:POST", f"key of {alias}", content)
    yield claim_key(request, policy, RequestTransactions())


def records(lab, alias):
    """How many the request of :func:`owned_key` has left."""
    return lab.ask("SELECT count(*) FROM idempotency_key WHERE key = %s", f"key of {alias}")


@pytest.mark.parametrize("binding", [False, True])
def test_a_request_whose_view_swallowed_an_error_leaves_a_usable_session(shared_lab, settings, binding):
    for status, left in ((201, 0), (409, 1), (400, 0), (None, 0)):
        alias = shared_lab.session(options={"server_side_binding": binding})
        with owned_key(settings, alias) as execution:
            with pytest.raises(Error):
                shared_lab.do("SELECT 1/0", alias=alias)
            if status is None:
                execution.abandon()
            else:
                refused = pytest.raises(BrokenTransaction) if status == 201 else nullcontext()
                with refused:
                    execution.finish(result_of(status, lambda: CREATED))
        assert not connections[alias].in_atomic_block
        assert connections[alias].savepoint_ids == []
        assert records(shared_lab, alias) == left, status


@pytest.mark.parametrize("binding", [False, True])
def test_a_request_whose_session_was_ended_leaves_django_ready_for_the_next(shared_lab, settings, binding):
    for noticed in (True, False):
        alias = shared_lab.session(options={"server_side_binding": binding})
        with owned_key(settings, alias) as execution:
            pid = shared_lab.ask("SELECT pg_backend_pid()", alias=alias)
            shared_lab.do(f"SELECT pg_terminate_backend({pid}, 5000)")
            if noticed:
                with pytest.raises(Error):
                    shared_lab.do("SELECT 1", alias=alias)
            execution.abandon(ValueError())
        assert not connections[alias].in_atomic_block
        connections[alias].close_if_unusable_or_obsolete()
        assert records(shared_lab, alias) == 0


def test_a_savepoint_that_could_not_be_set_leaves_the_block_around_it_open(bench, monkeypatch):
    """Otherwise Django loses count of its blocks, and each later request of the thread fails."""
    with bench.atomic():
        savepoint = NestedSavepoint(bench.connection)
        monkeypatch.setattr(bench.connection, "savepoint", Mock(side_effect=Error))
        with pytest.raises(Error):
            savepoint.enter()
        savepoint.leave(rolling_back=True)
        assert bench.connection.in_atomic_block
