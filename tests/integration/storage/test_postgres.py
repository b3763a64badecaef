"""What only a server with rivals, locks and settings of its own can show of the PostgreSQL store."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from uuid import uuid4

import psycopg
import pytest
from django.db import DataError, Error, IntegrityError, InternalError, OperationalError, connections
from django.db.backends.postgresql.base import ServerBindingCursor

from django_idempotency.claims import renewal
from django_idempotency.core.states import Sealing, State, Verdict
from django_idempotency.retention.coverage import make_ahead
from django_idempotency.retention.partitions import create_partitions, read_intervals
from django_idempotency.storage.connecting import own_connection
from django_idempotency.storage.errors import sqlstate
from tests.support import claim_paths
from tests.support.crowds import Crowd
from tests.support.keys import BEGUN, CREATED, Keys, new_claim, rival_of
from tests.support.laboratory import doctor
from tests.support.waiting import eventually

pytestmark = pytest.mark.wide

LOCK_NOT_AVAILABLE = "55P03"
PATIENT = 20.0  # seconds; nobody waits that long unless something is wrong


@pytest.fixture
def crowd():
    with Crowd(8) as crowd:
        yield crowd


@pytest.fixture
def owner(shared_lab):
    return Keys(shared_lab.session())


@pytest.fixture
def rival(shared_lab):
    return Keys(shared_lab.session())


# --- a rival's claim that is not committed ---


def test_a_duplicate_waits_for_the_owner_and_finds_its_answer(shared_lab, crowd, owner, rival):
    claim = new_claim()
    with owner.atomic():
        owner.own(claim)
        waiting = crowd.start(rival.claim, rival_of(claim, max_wait=PATIENT))
        shared_lab.until_waiting()
        owner.seal(claim)
    answer = waiting.result(PATIENT)
    assert (answer.verdict, answer.record.response) == (Verdict.FOUND, CREATED)
    assert owner.count(claim) == 1


def test_an_expired_record_in_an_older_partition_does_not_hide_that_answer(shared_lab, crowd, owner, rival):
    claim, expired = new_claim(), owner.expired(new_claim())
    with owner.atomic():
        owner.own(claim)
        # The owner has not seen it, as if its partition were being detached.
        shared_lab.do(f"UPDATE idempotency_key SET id = '{claim.id}' WHERE id = '{expired.id}'")
        waiting = crowd.start(rival.claim, rival_of(claim, max_wait=PATIENT))
        shared_lab.until_waiting()
        owner.seal(claim, retention=timedelta(days=3).total_seconds())
    assert waiting.result(PATIENT).verdict is Verdict.FOUND


def test_a_claim_ends_if_only_its_second_search_sees_the_record(owner):
    claim = owner.sealed(new_claim())
    with owner.undone(), connections[owner.alias].cursor() as cursor:
        cursor.execute("ALTER TABLE idempotency_key DETACH PARTITION idempotency_key_sealed")
        cursor.execute(f"SET LOCAL statement_timeout = '{PATIENT}s'")
        assert owner.claim(rival_of(claim, max_wait=0.05)).verdict is Verdict.WAITED


def test_a_duplicate_that_waited_for_an_owner_that_gave_up_has_the_key(shared_lab, crowd, owner, rival):
    claim = new_claim()
    with owner.undone():
        owner.own(claim)
        waiting = crowd.start(rival.claim, rival_of(claim, max_wait=PATIENT))
        shared_lab.until_waiting()
    assert waiting.result(PATIENT).verdict is Verdict.CLAIMED


def test_a_duplicate_that_waited_for_a_claim_that_was_committed_goes_round_and_finds_it(
    shared_lab, crowd, owner, rival
):
    claim = new_claim()
    with owner.atomic():
        owner.own(claim)
        waiting = crowd.start(rival.claim, rival_of(claim, max_wait=PATIENT))
        shared_lab.until_waiting()
    answer = waiting.result(PATIENT)
    assert (answer.verdict, answer.record.state) == (Verdict.FOUND, State.IN_FLIGHT)
    assert answer.record.owner_token == claim.owner_token


@pytest.mark.full
@claim_paths.on("functions")
def test_an_owner_that_ends_between_the_insert_and_the_next_look_is_never_an_empty_answer(lab, crowd):
    after_conflict = "latest := 'infinity';"
    doctor(lab, "claim_v2", after_conflict, f"{after_conflict} PERFORM pg_advisory_xact_lock_shared(7);")
    owner, rival, porter = Keys(lab.session()), Keys(lab.session()), lab.session()
    at_the_gate = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
    for end, verdict in ((owner.release, Verdict.CLAIMED), (owner.seal, Verdict.FOUND)):
        lab.do("SELECT pg_advisory_lock(7)", alias=porter)
        claim = new_claim()
        with owner.atomic():
            owner.own(claim)
            waiting = crowd.start(rival.claim, rival_of(claim, max_wait=PATIENT))
            lab.until_waiting()
        eventually(lambda: lab.ask(at_the_gate), "the gate")
        end(claim)
        lab.do("SELECT pg_advisory_unlock(7)", alias=porter)
        assert waiting.result(PATIENT).verdict is verdict


def test_however_short_the_wait_is_it_ends(owner, rival):
    for max_wait in (0.0, 1e-9, 0.0004, 0.05):
        claim = new_claim()
        with owner.atomic():
            owner.own(claim)
            assert rival.claim(rival_of(claim, max_wait=max_wait)).verdict is Verdict.WAITED, max_wait
            assert rival.store.find(claim.id) is None
        assert rival.claim(rival_of(claim, max_wait=0.001)).verdict is Verdict.FOUND


@pytest.mark.full
def test_the_transaction_of_a_duplicate_that_waited_in_vain_can_go_on(owner, rival):
    claim, other = new_claim(), new_claim()
    with owner.atomic():
        owner.own(claim)
        with rival.atomic():
            assert rival.claim(rival_of(claim, max_wait=0.01)).verdict is Verdict.WAITED
            rival.own(other)
    assert rival.store.find(other.id) is not None


@pytest.mark.full
def test_two_that_wait_for_each_other_are_told_apart_and_nobody_waits_for_ever(shared_lab, crowd):
    owner, rival = (Keys(shared_lab.session(server={"deadlock_timeout": "50ms"})) for _ in range(2))
    one, other = new_claim(max_wait=PATIENT), new_claim(max_wait=PATIENT)
    with owner.atomic():
        owner.own(one)

        def crosswise():
            with rival.atomic():
                rival.own(other)
                return rival.claim(rival_of(one)).verdict

        waiting = crowd.start(crosswise)
        shared_lab.until_waiting()
        verdicts = [owner.claim(rival_of(other)).verdict]
    verdicts.append(waiting.result(PATIENT))
    assert sorted(verdicts) in (["found", "waited"], ["claimed", "waited"])


# --- DDL in the way ---


def test_a_lock_of_ddl_is_an_outage_and_not_a_rival(shared_lab, crowd, owner):
    administrator = Keys(shared_lab.session())
    owner.own(new_claim())

    def in_a_new_session(claim):
        # A thread has a session of its own, which knows nothing of the tables yet.
        return crowd.start(owner.claim, claim).result(PATIENT)

    for table, mode, claim in (
        ("idempotency_key_in_flight", "SHARE", owner.claim),
        ("idempotency_key_sealed", "ACCESS EXCLUSIVE", owner.claim),
        ("idempotency_key", "ACCESS EXCLUSIVE", in_a_new_session),
    ):
        with administrator.atomic():
            shared_lab.do(f"LOCK TABLE {table} IN {mode} MODE", alias=administrator.alias)
            with pytest.raises(OperationalError) as refused:
                claim(new_claim(max_wait=0.1))
        assert sqlstate(refused.value) == LOCK_NOT_AVAILABLE, table
        assert owner.claim(new_claim()).verdict is Verdict.CLAIMED, "afterwards all is well"


@pytest.mark.full
def test_a_lock_of_ddl_in_the_way_of_taking_over_is_an_outage_too(shared_lab, owner, rival):
    claim = owner.lapsed(new_claim())
    record = owner.store.find(claim.id)
    with rival.atomic():
        shared_lab.do("LOCK TABLE idempotency_key_in_flight IN SHARE MODE", alias=rival.alias)
        with pytest.raises(OperationalError) as refused, owner.atomic():
            owner.store.take_over(record, rival_of(claim, max_wait=0.05))
    assert sqlstate(refused.value) == LOCK_NOT_AVAILABLE
    assert owner.take_over(claim, rival_of(claim))


@pytest.mark.full
def test_an_owner_that_ddl_waits_for_is_not_held_up_by_it(shared_lab, crowd):
    keys, rival, administrator = Keys(shared_lab.session()), Keys(shared_lab.session()), Keys(shared_lab.session())
    claim = new_claim()

    def change_the_table():
        with administrator.atomic():
            shared_lab.do("LOCK TABLE idempotency_key IN ACCESS EXCLUSIVE MODE", alias=administrator.alias)

    with keys.atomic():
        keys.own(claim)
        ddl = crowd.start(change_the_table)
        shared_lab.until_waiting()
        with pytest.raises(OperationalError) as refused:
            rival.claim(new_claim(max_wait=0.05))
        assert sqlstate(refused.value) == LOCK_NOT_AVAILABLE
        assert keys.seal(claim, durable=True) is Sealing.SEALED
    ddl.result(PATIENT)
    assert rival.claim(rival_of(claim)).record.response == CREATED


# --- writes to a row that is just moving ---


def test_sealing_a_row_that_somebody_else_is_sealing_is_lost(shared_lab, crowd, owner, rival):
    claim = owner.own(new_claim())
    with owner.atomic():
        owner.seal(claim)
        second = crowd.start(rival.seal, claim)
        shared_lab.until_waiting()
    assert second.result(PATIENT) is Sealing.LOST


def test_sealing_a_row_that_was_just_taken_over_is_lost(shared_lab, crowd, owner, rival):
    claim = owner.lapsed(new_claim())
    with rival.atomic():
        rival.take_over(claim, rival_of(claim))
        late = crowd.start(owner.seal, claim)
        shared_lab.until_waiting()
    assert late.result(PATIENT) is Sealing.LOST


def test_releasing_a_row_that_is_being_sealed_releases_nothing(shared_lab, crowd, owner, rival):
    claim = owner.own(new_claim())
    with owner.atomic():
        owner.seal(claim)
        release = crowd.start(rival.release, claim)
        shared_lab.until_waiting()
    assert release.result(PATIENT) is False
    assert owner.store.find(claim.id).response == CREATED


def test_a_serialization_failure_that_is_no_seal_does_not_keep_the_key_taken(shared_lab, crowd, owner):
    claim = owner.own(new_claim())
    strict = Keys(shared_lab.session(server={"default_transaction_isolation": "serializable"}))
    with owner.atomic():
        assert owner.store.hold(claim.id, claim.owner_token, "any change of the row", sweep_after=0)
        release = crowd.start(strict.release, claim)
        shared_lab.until_waiting()
    assert release.result(PATIENT) is True
    assert owner.count(claim) == 0


@pytest.mark.parametrize("level", ["repeatable read", "serializable"])
def test_a_renewal_does_not_keep_its_owner_from_recording_an_answer(shared_lab, crowd, owner, level):
    """Between the phases of an operation, the default of the server applies, whatever OPTIONS say."""
    claim = owner.own(new_claim())
    strict = Keys(shared_lab.session(server={"default_transaction_isolation": level}))
    with owner.atomic():
        owner.store.renew(connections[owner.alias], [(claim.id, claim.owner_token, 60.0)])
        advanced = crowd.start(strict.advance, claim)
        shared_lab.until_waiting()
    assert advanced.result(PATIENT) is True
    assert owner.store.find(claim.id).progress == BEGUN


@pytest.mark.full
def test_an_error_while_releasing_that_is_no_move_is_not_hidden(shared_lab):
    keys = Keys(shared_lab.session(server={"lock_timeout": "50ms"}))
    claim, rival = keys.own(new_claim()), Keys(shared_lab.session())
    with rival.atomic():
        shared_lab.do("LOCK TABLE idempotency_key_in_flight IN SHARE MODE", alias=rival.alias)
        with pytest.raises(OperationalError):
            keys.release(claim)


def test_taking_over_what_its_late_owner_is_sealing_takes_nothing(shared_lab, crowd, owner, rival):
    claim = owner.lapsed(new_claim())
    with owner.atomic():
        owner.seal(claim)
        assert rival.take_over(claim, rival_of(claim, max_wait=0.0)) is False, "without patience it ends at once"
        attempt = crowd.start(rival.take_over, claim, rival_of(claim, max_wait=PATIENT))
        shared_lab.until_waiting()
    assert attempt.result(PATIENT) is False
    assert owner.store.find(claim.id).response == CREATED


@pytest.mark.full
def test_a_key_that_was_taken_over_very_often_can_be_taken_over_again(shared_lab, owner):
    claim = owner.lapsed(new_claim())
    shared_lab.rows("UPDATE idempotency_key SET attempts = 32767 WHERE id = %s", claim.id)
    assert owner.take_over(claim, rival_of(claim))
    assert owner.store.find(claim.id).attempts == 32767


def test_a_lease_is_renewed_for_its_owner_alone(owner):
    mine, lost, gone = (owner.own(new_claim(lease=5.0)) for _ in range(3))
    owner.release(gone)
    with own_connection(owner.alias) as connection:
        renewed = owner.store.renew(
            connection,
            [(mine.id, mine.owner_token, 60.0), (lost.id, mine.owner_token, 60.0), (gone.id, gone.owner_token, 60.0)],
        )
    assert renewed == {mine.id}
    assert owner.store.find(mine.id).lease_left > 20
    assert owner.store.find(lost.id).lease_left < 6


@pytest.mark.wide
def test_one_round_can_end_a_lease_and_renew_another(owner):
    ended, running = (owner.own(new_claim(lease=5.0)) for _ in range(2))
    with own_connection(owner.alias) as connection:
        owner.store.renew(connection, [(ended.id, ended.owner_token, 0), (running.id, running.owner_token, 60.0)])
    assert owner.store.find(ended.id).lease_left <= 0
    assert owner.store.find(running.id).lease_left > 20


def test_renewing_rows_of_which_one_is_being_sealed_renews_the_others_at_once(owner, rival):
    moving, staying = (owner.own(new_claim(lease=5.0)) for _ in range(2))
    due = [(each.id, each.owner_token, 60.0) for each in (moving, staying)]
    with own_connection(rival.alias) as connection:
        with owner.atomic():
            owner.seal(moving)
            assert owner.store.renew(connection, due) == {moving.id, staying.id}
        assert owner.store.find(staying.id).lease_left > 20
        assert owner.store.renew(connection, due) == {staying.id}


@pytest.mark.full
def test_a_row_that_moved_away_during_the_renewal_costs_the_others_nothing(owner, rival, monkeypatch):
    moving, staying = (owner.own(new_claim(lease=5.0)) for _ in range(2))
    due = [renewal.Renewal(rival.alias, each.id, each.owner_token, 60.0, 1e9) for each in (moving, staying)]
    renew = owner.store.renew

    def meets_a_move(connection, due):
        if any(each[0] == moving.id for each in due):
            raise OperationalError from psycopg.errors.SerializationFailure("already moved to another partition")
        return renew(connection, due)

    monkeypatch.setattr(owner.store, "renew", meets_a_move)
    with own_connection(rival.alias) as connection:
        assert renewal._still_owned(connection, due) == {moving.id, staying.id}, "any conflict has this error"
        assert renewal._still_owned(connection, due[:1]) == {moving.id}
    assert owner.store.find(staying.id).lease_left > 20


# --- isolation ---

STRICTER = {
    "the server's default": {"server": {"default_transaction_isolation": "repeatable read"}},
    "Django's option": {"options": {"isolation_level": psycopg.IsolationLevel.SERIALIZABLE}},
}


def test_a_claim_in_another_isolation_is_refused_by_the_claim_itself(shared_lab):
    for name, how in STRICTER.items():
        keys, claim = Keys(shared_lab.session(**how)), new_claim()
        assert keys.claim(claim).verdict is Verdict.WRONG_ISOLATION, name
        assert keys.store.find(claim.id) is None


def test_a_claim_that_begins_the_next_transaction_is_committed_and_what_follows_is_not(shared_lab, owner, rival):
    claim, effect, limit = new_claim(), new_claim(), "SHOW idle_in_transaction_session_timeout"
    with owner.undone():
        assert owner.store.claim_and_begin(claim, silence=7.5).verdict is Verdict.CLAIMED
        assert shared_lab.ask(limit, alias=owner.alias) == "7500ms"
        assert rival.store.find(claim.id).owner_token == claim.owner_token
        owner.own(effect)
        assert rival.store.find(effect.id) is None
    assert rival.store.find(claim.id).owner_token == claim.owner_token
    assert rival.store.find(effect.id) is None
    assert shared_lab.ask(limit, alias=owner.alias) == "0"


def test_so_is_what_it_finds_answered(owner, rival):
    running, sealed = owner.own(new_claim()), owner.sealed(new_claim())
    for claim in (running, sealed):
        with rival.undone():
            answer = rival.store.claim_and_begin(rival_of(claim), silence=7.5)
        assert (answer.verdict, answer.record.owner_token) == (Verdict.FOUND, claim.owner_token)


ONE_BY_ONE = {
    "server-side binding": {"server_side_binding": True},
    "a cursor that binds on the server": {"cursor_factory": ServerBindingCursor},
    "the driver's own cursor": {"cursor_factory": psycopg.Cursor},
}


def test_it_is_not_tried_where_statements_do_not_travel_together(shared_lab, owner):
    connections[owner.alias].ensure_connection()
    assert owner.store.can_claim_and_begin()
    with connections[owner.alias].execute_wrapper(lambda execute, *rest: execute(*rest)):
        assert not owner.store.can_claim_and_begin()
    with owner.atomic():
        assert not owner.store.can_claim_and_begin()
    for name, options in ONE_BY_ONE.items():
        keys = Keys(shared_lab.session(options=options))
        connections[keys.alias].ensure_connection()
        assert not keys.store.can_claim_and_begin(), name


def test_a_claim_in_a_transaction_of_its_own_is_pinned_to_read_committed(shared_lab):
    binding = {"options": {"server_side_binding": True}, **STRICTER["the server's default"]}
    for name, how in (STRICTER | {"server-side binding": binding}).items():
        keys, claim = Keys(shared_lab.session(**how)), new_claim()
        assert keys.store.claim_committed(claim).verdict is Verdict.CLAIMED, name
        assert keys.store.claim_committed(rival_of(claim)).verdict is Verdict.FOUND
        with keys.atomic():
            level = shared_lab.ask("SHOW transaction_isolation", alias=keys.alias)
        assert level != "read committed", "only the claim's own transaction was pinned"


def test_the_seal_is_fenced_in_stricter_isolation_as_well(shared_lab, owner):
    strict = Keys(shared_lab.session(**STRICTER["the server's default"]))
    claim = new_claim(lease=0.0)
    assert strict.store.claim_committed(claim).verdict is Verdict.CLAIMED
    with strict.atomic():
        shared_lab.do("SELECT count(*) FROM pg_class", alias=strict.alias)  # the snapshot is taken
        assert owner.take_over(claim, rival_of(claim))
        assert strict.seal(claim) is Sealing.LOST


# --- a seal that brings its COMMIT ---


@pytest.fixture
def seal_and_commit():
    def seal_and_commit(keys, claim, response=CREATED, *, token=None, retention=3600.0):
        token = token or claim.owner_token
        return keys.store.seal_and_commit(claim.id, token, response, retention=retention, lease=claim.lease)

    return seal_and_commit


def status(keys):
    return connections[keys.alias].connection.info.transaction_status


def test_a_seal_commits_along_with_what_was_written_before(owner, rival, seal_and_commit):
    claim, effect = owner.own(new_claim()), new_claim()
    with owner.atomic():
        owner.own(effect)
        assert rival.store.find(effect.id) is None
        assert seal_and_commit(owner, claim)
        assert status(owner) == psycopg.pq.TransactionStatus.IDLE
        assert rival.store.find(effect.id) is not None
    assert rival.store.find(claim.id).response == CREATED


def test_without_a_seal_the_commit_is_not_reached_and_nothing_is_lost(owner, rival, seal_and_commit):
    attempts = [
        (new_claim(), {}),
        (owner.own(new_claim()), {"token": uuid4()}),
        (owner.own(new_claim()), {"response": replace(CREATED, body="a\0b")}),  # which cannot be sent
    ]
    for claim, how in attempts:
        effect = new_claim()
        with owner.atomic():
            owner.own(effect)
            assert not seal_and_commit(owner, claim, **how)
            assert status(owner) == psycopg.pq.TransactionStatus.INTRANS
            assert rival.store.find(effect.id) is None
            assert owner.store.find(effect.id) is not None
        assert rival.store.find(effect.id) is not None


@pytest.mark.full
def test_without_a_partition_the_effect_waits_for_one(shared_lab, owner, missing, seal_and_commit):
    claim = new_claim()
    with owner.atomic():
        owner.own(claim)
        assert not seal_and_commit(owner, claim, retention=THREE_DAYS)
        attach(shared_lab, missing)
        assert seal_and_commit(owner, claim, retention=THREE_DAYS)
    assert owner.store.find(claim.id).response == CREATED


def test_it_is_not_tried_one_statement_at_a_time(shared_lab, rival, seal_and_commit):
    for options in ONE_BY_ONE.values():
        keys = Keys(shared_lab.session(options=options))
        claim = keys.own(new_claim())
        with keys.atomic():
            assert not seal_and_commit(keys, claim)
        assert rival.store.find(claim.id).state is State.IN_FLIGHT


@pytest.mark.full
def test_what_commit_itself_refuses_ends_the_transaction(shared_lab, owner, seal_and_commit):
    shared_lab.do(
        "CREATE TABLE house (id int PRIMARY KEY)",
        "CREATE TABLE guest (id int REFERENCES house DEFERRABLE INITIALLY DEFERRED)",
    )
    claim = owner.own(new_claim())
    with owner.undone():
        shared_lab.do("INSERT INTO guest VALUES (7)", alias=owner.alias)
        with pytest.raises(IntegrityError):
            seal_and_commit(owner, claim)
        assert status(owner) == psycopg.pq.TransactionStatus.IDLE
    assert shared_lab.ask("SELECT count(*) FROM guest") == 0
    assert owner.store.find(claim.id).state is State.IN_FLIGHT
    shared_lab.do("DROP TABLE guest, house")


@pytest.mark.full
def test_a_session_that_has_ended_hears_of_it_from_the_seal_alone(shared_lab, seal_and_commit):
    """Of a COMMIT without an answer nobody would know whether it was reached."""
    keys = Keys(shared_lab.session())
    claim = keys.own(new_claim())
    with keys.undone():
        shared_lab.do(
            f"SELECT pg_terminate_backend({shared_lab.ask('SELECT pg_backend_pid()', alias=keys.alias)}, 5000)"
        )
        assert not seal_and_commit(keys, claim)
        with pytest.raises(OperationalError):
            keys.seal(claim)
    assert keys.store.find(claim.id).state is State.IN_FLIGHT


@pytest.mark.full
def test_where_the_effect_cannot_be_brought_back_the_seal_that_follows_says_so(owner, seal_and_commit, monkeypatch):
    claim, connection = owner.own(new_claim()), connections[owner.alias]
    with owner.undone():
        owner.own(new_claim())
        with monkeypatch.context() as patched:
            patched.setattr(connection, "savepoint_rollback", lambda sid: connection.cursor().execute("SELECT 1"))
            assert not seal_and_commit(owner, claim, token=uuid4())
        assert status(owner) == psycopg.pq.TransactionStatus.INERROR
        with pytest.raises(InternalError, match="aborted"):
            owner.store.find(claim.id)


@pytest.mark.full
def test_what_a_repetition_gets_past_is_not_waited_for_twice(shared_lab, owner, rival, seal_and_commit):
    claim = owner.own(new_claim())
    with rival.undone():
        shared_lab.rows("SELECT FROM idempotency_key WHERE id = %s FOR UPDATE", claim.id, alias=rival.alias)
        with owner.undone():
            shared_lab.do("SET LOCAL lock_timeout = '20ms'", alias=owner.alias)
            with pytest.raises(OperationalError) as waited:
                seal_and_commit(owner, claim)
            assert sqlstate(waited.value) == LOCK_NOT_AVAILABLE
    assert owner.store.find(claim.id).state is State.IN_FLIGHT


def test_it_ends_no_block_of_the_driver_and_no_transaction_that_has_not_begun(owner, rival, seal_and_commit):
    claim = owner.own(new_claim())
    with owner.atomic():
        assert status(owner) == psycopg.pq.TransactionStatus.IDLE
        assert not seal_and_commit(owner, claim)
        assert owner.store.find(claim.id) is not None  # which begins it
        with connections[owner.alias].connection.transaction():
            assert not seal_and_commit(owner, claim)
        assert seal_and_commit(owner, claim)
    assert rival.store.find(claim.id).state is State.SEALED


# --- settings of the session ---

WATCHED = (
    "lock_timeout",
    "idle_in_transaction_session_timeout",
    "synchronous_commit",
    "enable_seqscan",
    "statement_timeout",
)


def settings_of(lab, alias):
    return {name: lab.ask(f"SHOW {name}", alias=alias) for name in WATCHED}


def test_inside_the_transaction_only_the_limit_of_silence_changes_and_after_it_nothing(shared_lab):
    keys = Keys(shared_lab.session(server={"lock_timeout": "1500ms", "synchronous_commit": "off"}))
    before = settings_of(shared_lab, keys.alias)
    claim = new_claim()
    with keys.atomic():
        keys.claim(claim, watch_transaction=True)
        assert settings_of(shared_lab, keys.alias) == before | {"idle_in_transaction_session_timeout": "30s"}
        keys.claim(rival_of(claim))
        keys.seal(claim, durable=True)
        during = settings_of(shared_lab, keys.alias)
    assert during == before | {"idle_in_transaction_session_timeout": "30s", "synchronous_commit": "local"}
    assert settings_of(shared_lab, keys.alias) == before


@pytest.mark.full
def test_waiting_taking_over_and_committed_claims_leave_the_settings_alone_too(shared_lab, owner):
    keys = Keys(shared_lab.session(server={"lock_timeout": "7s"}))
    before = settings_of(shared_lab, keys.alias)
    lapsed, running = owner.lapsed(new_claim()), new_claim()
    with owner.atomic():
        owner.own(running)
        with keys.atomic():
            assert keys.claim(rival_of(running, max_wait=0.01)).verdict is Verdict.WAITED
            assert settings_of(shared_lab, keys.alias) == before
    with keys.atomic():
        assert keys.take_over(lapsed, rival_of(lapsed))
        assert settings_of(shared_lab, keys.alias) == before
    keys.store.claim_committed(new_claim())
    assert settings_of(shared_lab, keys.alias) == before


@pytest.mark.full
def test_the_limit_of_silence_is_the_lease_and_never_raises_a_smaller_one(shared_lab, owner):
    limit = "idle_in_transaction_session_timeout"
    for by_session, lease, expected in (
        ("0", 30.0, "30s"),
        ("0", 1.5, "1500ms"),
        ("10s", 30.0, "10s"),
        ("1min", 30.0, "30s"),
        ("3d", 86400.0, "1d"),
        ("0", 1e9, "2147483647ms"),
    ):
        shared_lab.do(f"SET {limit} = '{by_session}'", alias=owner.alias)
        for by_claim in (True, False):
            claim = new_claim(lease=lease)
            with owner.atomic():
                owner.claim(claim, watch_transaction=by_claim)
                owner.seal(claim, durable=not by_claim)
                assert shared_lab.ask(f"SHOW {limit}", alias=owner.alias) == expected, (by_session, lease, by_claim)


def test_an_owner_that_hangs_in_its_transaction_is_ended_and_the_key_is_free(shared_lab, owner, rival):
    claim = new_claim(lease=0.05)
    connections[owner.alias].set_autocommit(False)
    owner.store.claim(claim, watch_transaction=True, then=None)
    assert rival.claim(rival_of(claim, max_wait=PATIENT)).verdict is Verdict.CLAIMED
    with pytest.raises(Error):
        owner.store.find(claim.id)


def test_an_answered_request_survives_a_crash_of_the_server(shared_lab, owner):
    for by_session, durable, expected in (
        ("off", True, "local"),
        ("local", True, "local"),  # That is how an operator goes on while the standby is away.
        ("remote_apply", True, "remote_apply"),
        ("off", False, "off"),
    ):
        shared_lab.do(f"SET synchronous_commit = {by_session}", alias=owner.alias)
        with owner.atomic():
            owner.sealed(new_claim(), durable=durable)
            assert shared_lab.ask("SHOW synchronous_commit", alias=owner.alias) == expected, by_session
        assert shared_lab.ask("SHOW synchronous_commit", alias=owner.alias) == by_session


# --- clocks ---


@pytest.mark.full
def test_times_are_those_of_the_moment_and_not_of_the_start_of_a_long_transaction(shared_lab, owner):
    claim = new_claim(lease=30.0)
    ask = "SELECT clock_timestamp()"
    with owner.atomic():
        began = shared_lab.ask("SELECT now()", alias=owner.alias)
        before_claim = shared_lab.ask(ask, alias=owner.alias)
        owner.own(claim)
        ((claimed, lease),) = shared_lab.rows(
            "SELECT claimed_at, lease_expires_at - claimed_at FROM idempotency_key WHERE id = %s",
            claim.id,
            alias=owner.alias,
        )
        before_seal = shared_lab.ask(ask, alias=owner.alias)
        owner.seal(claim, retention=60.0)
        ((sealed, lasts),) = shared_lab.rows(
            "SELECT sealed_at, expires_at - sealed_at FROM idempotency_key WHERE id = %s", claim.id, alias=owner.alias
        )
    assert began < before_claim < claimed < before_seal < sealed
    # RequestOutcome from the start of the transaction, they would be shorter.
    assert timedelta(seconds=30) <= lease < timedelta(seconds=31)
    assert timedelta(seconds=60) <= lasts < timedelta(seconds=61)


@pytest.mark.full
def test_leases_are_counted_by_the_servers_clock_in_any_time_zone(shared_lab, settings, owner):
    for zone, use_tz in (("Pacific/Kiritimati", True), ("America/Sao_Paulo", False)):
        settings.USE_TZ = use_tz
        keys = Keys(shared_lab.session(TIME_ZONE=zone if use_tz else None, server={"timezone": zone}))
        settings.TIME_ZONE = zone
        claim = keys.own(new_claim(lease=30.0))
        assert 0 < keys.claim(rival_of(claim)).record.lease_left <= 30, zone
        assert 0 < owner.store.find(claim.id).lease_left <= 30, zone
        keys.seal(claim, retention=3600.0)
        assert owner.claim(rival_of(claim)).verdict is Verdict.FOUND


def test_a_clock_that_is_wrong_by_more_than_the_retention_forgets_a_record(lab):
    """A limit, which the documentation names."""
    lab.do(
        "CREATE FUNCTION clock_timestamp() RETURNS timestamptz"
        " RETURN pg_catalog.clock_timestamp() + current_setting('tests.ahead')::interval"
    )
    slow, ahead, far_ahead = (
        Keys(lab.session(server={"search_path": f"{lab.schema},pg_catalog", "tests.ahead": f"{minutes}min"}))
        for minutes in (0, 50, 70)
    )
    claim = slow.sealed(new_claim(), retention=3600.0)
    assert ahead.claim(rival_of(claim)).verdict is Verdict.FOUND
    assert far_ahead.claim(rival_of(claim)).verdict is Verdict.CLAIMED


# --- text ---


@pytest.mark.full
def test_text_with_nul_is_refused_before_it_reaches_the_server(shared_lab):
    for binding, field in ((False, "scope"), (True, "key")):
        keys = Keys(shared_lab.session(options={"server_side_binding": binding}))
        with keys.atomic():
            with pytest.raises(DataError, match="NUL"):
                keys.store.claim(new_claim(**{field: "a\0b"}), watch_transaction=False)
            assert keys.claim(new_claim()).verdict is Verdict.CLAIMED, "the transaction has seen no error"


# --- plans, publications, partitions ---


def scans(lab, alias):
    """Sequential and index scans of the claims' partition in this transaction so far."""
    ((sequential, by_index),) = lab.rows(
        "SELECT seq_scan, idx_scan FROM pg_stat_xact_user_tables WHERE relid = 'idempotency_key_in_flight'::regclass",
        alias=alias,
    )
    return sequential, by_index


@pytest.mark.full
@claim_paths.on("functions")
def test_a_partition_that_was_vacuumed_while_empty_is_still_read_by_its_index(lab):
    lab.do("VACUUM ANALYZE idempotency_key_in_flight")
    keys = Keys(lab.session())
    with keys.atomic():
        for _ in range(20):
            lapsed = keys.lapsed(new_claim())
            successor = rival_of(lapsed)
            assert keys.store.take_over(keys.claim(successor).record, successor)
            keys.seal(successor)
        sequential, by_index = scans(lab, keys.alias)
    assert sequential == 0
    assert by_index >= 60


def test_a_function_that_forbids_sequential_scans_compiles_no_plan(shared_lab):
    """For a partition without an index, PostgreSQL would do so at each call, for about a second."""
    asked = "SELECT DISTINCT 'jit=off' = ANY(proconfig) FROM pg_proc WHERE 'enable_seqscan=off' = ANY(proconfig)"
    assert shared_lab.rows(asked) == [(True,)]


@pytest.mark.full
def test_a_publication_of_all_tables_does_not_stop_claims_from_moving(lab):
    keys = Keys(lab.session())
    lab.do("CREATE TABLE without_key (n int)", "INSERT INTO without_key VALUES (1)")
    lab.do(f"CREATE PUBLICATION {lab.schema} FOR ALL TABLES")
    try:
        with pytest.raises(Error, match="replica identity"):
            lab.do("UPDATE without_key SET n = 2")
        claim = keys.lapsed(new_claim())
        successor = rival_of(claim)
        assert keys.take_over(claim, successor)
        with own_connection(keys.alias) as connection:
            assert Keys(connection.alias).store.renew(connection, [(claim.id, successor.owner_token, 30.0)]) == {
                claim.id
            }
        assert keys.seal(successor, retention=0.0) is Sealing.SEALED
        again = keys.own(rival_of(claim))
        assert keys.release(again)
    finally:
        lab.do(f"DROP PUBLICATION {lab.schema}")


THREE_DAYS = 3 * 86400.0


@pytest.fixture
def missing(shared_lab):
    """The interval of what is sealed now for three days, of which the partition is gone."""
    name = shared_lab.ask(
        "SELECT 'idempotency_key_sealed_' || to_char((now() + interval '3 days') AT TIME ZONE 'UTC', 'YYYYMMDD')"
    )
    with own_connection(shared_lab.aliases[0]) as connection:
        _, before = read_intervals(connection)
        shared_lab.do(f"DROP TABLE {name}")
        _, after = read_intervals(connection)
    (interval,) = set(before) - set(after)
    yield interval
    make_ahead(shared_lab.aliases[0])


def attach(lab, interval):
    with own_connection(lab.aliases[0]) as connection:
        create_partitions(connection, [interval])


def test_a_partition_attached_since_the_transaction_looked_is_seen_at_the_seal(shared_lab, owner, missing):
    claim = new_claim()
    with owner.atomic():
        owner.sealed(new_claim())  # this transaction has looked for the partitions that it can write to
        owner.own(claim)
        attach(shared_lab, missing)
        assert owner.seal(claim, retention=THREE_DAYS) is Sealing.SEALED


@pytest.mark.full
def test_a_partition_attached_since_the_transaction_looked_is_seen_at_the_second_look(
    shared_lab, crowd, owner, rival, missing
):
    claim = new_claim()

    def duplicate():
        with rival.atomic():
            rival.own(new_claim())  # this transaction has seen the partitions that there are
            return rival.claim(rival_of(claim, max_wait=PATIENT))

    with owner.atomic():
        owner.own(claim)
        waiting = crowd.start(duplicate)
        shared_lab.until_waiting()
        attach(shared_lab, missing)
        assert owner.seal(claim, retention=THREE_DAYS) is Sealing.SEALED
    assert waiting.result(PATIENT).verdict is Verdict.FOUND


def test_a_seal_without_a_partition_says_so_and_can_be_repeated_in_the_same_transaction(shared_lab, owner, missing):
    claim = new_claim()
    with owner.atomic():
        owner.own(claim)
        assert owner.seal(claim, retention=THREE_DAYS, durable=True) is Sealing.NO_PARTITION
        attach(shared_lab, missing)
        assert owner.seal(claim, retention=THREE_DAYS, durable=True) is Sealing.SEALED
        assert shared_lab.ask("SHOW synchronous_commit", alias=owner.alias) == "on"
    assert owner.store.find(claim.id).response == CREATED


@pytest.mark.full
def test_a_committed_claim_that_fails_leaves_a_usable_session(shared_lab):
    keys, administrator = Keys(shared_lab.session()), Keys(shared_lab.session())
    keys.own(new_claim())
    with administrator.atomic():
        shared_lab.do("LOCK TABLE idempotency_key_in_flight IN SHARE MODE", alias=administrator.alias)
        with pytest.raises(OperationalError):
            keys.store.claim_committed(new_claim(max_wait=0.05))
    assert connections[keys.alias].connection.info.transaction_status == psycopg.pq.TransactionStatus.IDLE
    assert keys.store.claim_committed(new_claim()).verdict is Verdict.CLAIMED
