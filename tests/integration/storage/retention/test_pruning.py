"""Partitions that are dropped: which, how, and what becomes of everything that is not to be dropped."""

from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import psycopg
import pytest
from django.db import Error, OperationalError, connections

from django_idempotency.core.errors import StoreUnavailable
from django_idempotency.core.states import Verdict
from django_idempotency.storage.retention import partitions, pruning, removal
from django_idempotency.storage.retention.coverage import make_ahead, make_in_emergency
from django_idempotency.storage.retention.partitions import list_partitions
from django_idempotency.storage.retention.pruning import AnotherPruner, PruneOutcome, prune
from django_idempotency.transactions.connecting import own_connection
from django_idempotency.transactions.own_sql import transaction_on
from tests.support.databases.keys import Keys, new_claim, rival_of
from tests.support.databases.partitions import (
    DAY,
    expire_in,
    is_attached,
    is_pending,
    is_there,
    make_past,
    older_transaction,
    past,
    today,
)
from tests.support.timing.crowds import Crowd
from tests.support.timing.waiting import eventually

PATIENT = 20.0
WAIT_FOR_A_LOCK = (
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
)


@pytest.fixture
def crowd():
    with Crowd(8) as crowd:
        yield crowd


@pytest.fixture
def impatient(monkeypatch):
    """Pruning waits for a second."""
    monkeypatch.setattr(pruning, "DETACH_TIMEOUT", timedelta(seconds=1))


def fates(lab, alias=None, **how):
    """What became of each partition that is not in use, by its name."""
    found = {each.name: each for each in prune(alias or lab.aliases[0], **how)}
    return {name: each.outcome for name, each in found.items() if "may not have" not in (each.reason or "")}


def look_at_all(lab, alias=None):
    with own_connection(alias or lab.aliases[0]) as connection:
        return list_partitions(connection)


def reason(lab, name):
    return {each.name: each.reason for each in prune(lab.aliases[0])}[name]


def detach_and_stop_half_way(lab, name):
    """What a pruner leaves behind that was cancelled while it waited."""
    with older_transaction(lab):
        for patience in ("100ms", "1s", "5s"):  # the first half has to be done by then
            session = lab.session(server={"statement_timeout": patience})
            with pytest.raises(OperationalError, match="statement timeout"):
                lab.do(f"ALTER TABLE idempotency_key_sealed DETACH PARTITION {name} CONCURRENTLY", alias=session)
            if is_pending(lab, name):
                return
    pytest.fail("it was cancelled too early each time")


def mark_as_leaving(lab, name):
    with own_connection(lab.aliases[0]) as connection:
        removal.announce_removal(connection, name)


# --- what goes ---


def test_what_is_over_goes_and_everything_else_stays(lab):
    older, newer = make_past(lab, 9, 2)
    expire_in(lab, 9, 3), expire_in(lab, 2, 2)
    keys = Keys(lab.aliases[0])
    kept, flying = keys.sealed(new_claim()), keys.own(new_claim())
    before = len(list(prune(lab.aliases[0], dry_run=True)))
    assert fates(lab) == {older: PruneOutcome.DROPPED, newer: PruneOutcome.DROPPED}
    assert not is_there(lab, older)
    assert not is_there(lab, newer)
    assert len(list(prune(lab.aliases[0]))) == before - 2, "and nothing is done twice"
    assert [keys.count(each) for each in (kept, flying)] == [1, 1]
    assert lab.ask("SELECT count(*) FROM idempotency_key") == 2


@pytest.mark.full
def test_a_dry_run_says_the_same_and_changes_nothing(lab):
    (name,) = make_past(lab, 2)
    (pending,) = make_past(lab, 5)
    mark_as_leaving(lab, pending)
    detach_and_stop_half_way(lab, pending)
    comments = "SELECT objoid, description FROM pg_description ORDER BY 1"
    before = lab.rows(comments)
    assert list(fates(lab, dry_run=True).values()) == [PruneOutcome.DUE, PruneOutcome.DUE]
    assert lab.rows(comments) == before
    assert is_attached(lab, name)
    assert list(fates(lab).values()) == [PruneOutcome.DROPPED, PruneOutcome.DROPPED]


def test_the_margin_is_waited_for(lab, monkeypatch):
    (name,) = make_past(lab, 0)
    monkeypatch.setattr(removal, "trusted_now", lambda connection: today() + timedelta(minutes=59))
    assert fates(lab) == {name: PruneOutcome.KEPT}
    assert "less than the margin of 1 hour" in reason(lab, name)
    monkeypatch.setattr(removal, "trusted_now", lambda connection: today() + timedelta(minutes=60))
    assert fates(lab) == {name: PruneOutcome.DROPPED}


def test_a_pruner_leaves_no_time_limits_in_its_session(lab):
    """The database engine of a project may put the connection into a pool of its own."""
    alias = lab.session(server={"lock_timeout": "2s", "statement_timeout": "3s"})
    assert removal.begin(connections[alias], patience=timedelta(minutes=1))
    removal.end(connections[alias])
    assert [lab.ask(f"SHOW {name}_timeout", alias=alias) for name in ("lock", "statement")] == ["2s", "3s"]


@pytest.mark.full
def test_bounds_are_utc_whatever_the_session_thinks_of_dates(lab, monkeypatch, settings):
    """The day is over for some of them, and not for others."""
    monkeypatch.setattr(removal, "trusted_now", lambda connection: today())
    (kept,) = make_past(lab, 0)
    for zone, style, use_tz in (
        ("Pacific/Kiritimati", "SQL, DMY", True),
        ("America/Sao_Paulo", "German", True),
        ("Asia/Kolkata", "Postgres, MDY", False),
    ):
        settings.USE_TZ = use_tz
        (due,) = make_past(lab, 1)
        alias = lab.session(server={"timezone": zone, "datestyle": style}, TIME_ZONE=zone if use_tz else None)
        assert fates(lab, alias) == {due: PruneOutcome.DROPPED, kept: PruneOutcome.KEPT}, zone


@pytest.mark.full
def test_partitions_of_another_release_are_known_by_their_bounds_and_their_mark(lab):
    """Other names, other lengths, bounds that are not midnight."""
    odd, long = "a partition", "a_long_one"
    lab.do(
        f'CREATE TABLE "{odd}" PARTITION OF idempotency_key_sealed (PRIMARY KEY (id))'
        f" FOR VALUES FROM ('{past(3).lower.isoformat()}') TO ('{(past(3).lower + DAY / 7).isoformat()}')",
        f"CREATE TABLE {long} PARTITION OF idempotency_key_sealed (PRIMARY KEY (id))"
        f" FOR VALUES FROM ('{past(30).lower.isoformat()}') TO ('{past(20).upper.isoformat()}')",
        f"COMMENT ON TABLE \"{odd}\" IS '{partitions.OWN_COMMENT}'",
        f"COMMENT ON TABLE {long} IS '{partitions.OWN_COMMENT}'",
    )
    assert set(fates(lab).values()) == {PruneOutcome.DROPPED}
    assert lab.ask("SELECT count(*) FROM pg_class WHERE relname IN (%s, %s)", odd, long) == 0


# --- what stays ---


def test_a_partition_without_the_mark_is_never_touched(lab):
    foreign, ours = make_past(lab, 9, 2)
    for comment in ("NULL", "'mine'", "'not a django_idempotency: partition of sealed keys'"):
        lab.do(f"COMMENT ON TABLE {foreign} IS {comment}")
        assert fates(lab)[foreign] is PruneOutcome.KEPT
    assert not is_there(lab, ours)
    assert is_attached(lab, foreign)


@pytest.mark.full
@pytest.mark.parametrize("beginning", ["MINVALUE", "'-infinity'"])
def test_a_partition_without_a_beginning_goes_after_its_end(lab, beginning):
    lab.do(
        "CREATE TABLE since_ever PARTITION OF idempotency_key_sealed (PRIMARY KEY (id))"
        f" FOR VALUES FROM ({beginning}) TO ('{past(30).lower.isoformat()}')",
        f"COMMENT ON TABLE since_ever IS '{partitions.OWN_COMMENT}'",
    )
    assert fates(lab) == {f"{lab.schema}.since_ever": PruneOutcome.DROPPED}


def test_one_clock_that_jumps_ahead_drops_nothing(lab, monkeypatch):
    Keys(lab.aliases[0]).sealed(new_claim())
    ahead = datetime.now(UTC) + 40 * DAY
    with monkeypatch.context() as patched:
        patched.setattr(removal, "read_clock", lambda connection: ahead)
        assert fates(lab) == {}, "the database's"
    monkeypatch.setattr(removal, "datetime", type("Ahead", (datetime,), {"now": classmethod(lambda *_: ahead)}))
    assert fates(lab) == {}, "the machine's"
    assert lab.ask("SELECT count(*) FROM idempotency_key") == 1


@pytest.mark.full
def test_set_back_after_the_detachment_it_is_not_dropped_and_a_person_is_told(lab, monkeypatch):
    (name,) = make_past(lab, 2)
    expire_in(lab, 2)
    usual = removal.detach

    def then_set_back(*arguments, **named):
        usual(*arguments, **named)
        monkeypatch.setattr(removal, "trusted_now", lambda connection: past(2).lower)

    with monkeypatch.context() as patched:
        patched.setattr(removal, "detach", then_set_back)
        assert fates(lab)[name] is PruneOutcome.NEEDS_REVIEW
    assert lab.ask(f"SELECT count(*) FROM {name}") == 1
    monkeypatch.undo()
    assert fates(lab) == {name: PruneOutcome.DROPPED}, "when its time is over"


@pytest.mark.full
def test_the_bounds_prove_that_nothing_is_unexpired_without_reading_it(lab):
    """Looking at two million rows would take as long as everything else together."""
    (name,) = make_past(lab, 2)
    expire_in(lab, 2, 5)
    scans = "SELECT seq_scan FROM pg_stat_all_tables WHERE relid = %s::regclass"
    before = lab.ask(scans, name)
    with own_connection(lab.aliases[0]) as connection:
        assert not removal.holds_unexpired(connection, name)
        removal.announce_removal(connection, name)
        removal.detach(connection, name, seconds=PATIENT)
        assert not removal.holds_unexpired(connection, name)
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_stat_force_next_flush()")
    assert lab.ask(scans, name) == before
    lab.rows(f"SELECT expires_at FROM {name}")
    lab.rows("SELECT pg_stat_force_next_flush()")
    assert lab.ask(scans, name) == before + 1, "it would have been counted"


def detach_as_postgres_19(lab, name):
    """From that version on, DETACH CONCURRENTLY adds no constraint. Without CONCURRENTLY, it never has."""
    mark_as_leaving(lab, name)
    lab.do(f"ALTER TABLE idempotency_key_sealed DETACH PARTITION {name}")


@pytest.mark.wide
def test_a_partition_is_not_read_if_its_detachment_leaves_no_constraint(lab):
    (name,) = make_past(lab, 2)
    expire_in(lab, 2, 5)
    detach_as_postgres_19(lab, name)
    scans = "SELECT seq_scan FROM pg_stat_all_tables WHERE relid = %s::regclass"
    lab.rows("SELECT pg_stat_force_next_flush()")
    before = lab.ask(scans, name)
    with own_connection(lab.aliases[0]) as connection, connection.cursor() as cursor:
        assert not removal.holds_unexpired(connection, name)
        cursor.execute("SELECT pg_stat_force_next_flush()")
    assert lab.ask(scans, name) == before
    assert fates(lab) == {name: PruneOutcome.DROPPED}


@pytest.mark.wide
def test_a_detached_partition_without_a_constraint_on_its_bounds_is_read_without_a_time_limit(lab):
    """Those that 0.5.0 has made have none."""
    (name,) = make_past(lab, 2)
    expire_in(lab, 2, 5)
    lab.do(f"ALTER TABLE {name} DROP CONSTRAINT IF EXISTS idempotency_key_bounds")
    detach_as_postgres_19(lab, name)
    limits = []

    def note_limit(execute, sql, params, many, context):
        if sql.startswith("SELECT EXISTS"):
            limits.append(context["connection"].connection.execute("SHOW statement_timeout").fetchone()[0])
        return execute(sql, params, many, context)

    with own_connection(lab.aliases[0]) as connection, connection.execute_wrapper(note_limit):
        assert not removal.holds_unexpired(connection, name)
        assert removal.drop(connection, name)
    assert limits == ["0", "0"]


# --- what was interrupted ---


def test_an_interrupted_detachment_is_ended_and_then_the_others_go(lab):
    """Until then, PostgreSQL detaches no other partition of the table."""
    pending, other = make_past(lab, 2, 5)
    expire_in(lab, 2, 2)
    mark_as_leaving(lab, pending)
    detach_and_stop_half_way(lab, pending)
    assert fates(lab) == {pending: PruneOutcome.DROPPED, other: PruneOutcome.DROPPED}


def test_a_partition_that_somebody_detached_is_theirs(lab):
    (name,) = make_past(lab, 2)
    expire_in(lab, 2)
    lab.do(f"ALTER TABLE idempotency_key_sealed DETACH PARTITION {name}")
    assert fates(lab) == {name: PruneOutcome.KEPT}
    assert lab.ask(f"SELECT count(*) FROM {name}") == 1


@pytest.mark.wide
def test_a_partition_that_pruning_could_not_detach_is_kept_once_somebody_does(lab, impatient):
    """In order to archive it, for example."""
    first, second = make_past(lab, 5, 2)
    with older_transaction(lab):
        assert set(fates(lab).values()) == {PruneOutcome.POSTPONED}
        assert (is_pending(lab, first), is_pending(lab, second)) == (True, False)
    lab.do(f"ALTER TABLE idempotency_key_sealed DETACH PARTITION {second}")
    assert fates(lab) == {first: PruneOutcome.DROPPED, second: PruneOutcome.KEPT}


@pytest.mark.full
def test_a_partition_that_somebody_is_detaching_is_theirs(lab):
    (name,) = make_past(lab, 2)
    detach_and_stop_half_way(lab, name)
    assert fates(lab) == {name: PruneOutcome.NEEDS_REVIEW}
    lab.do(f"ALTER TABLE idempotency_key_sealed DETACH PARTITION {name} FINALIZE")
    assert fates(lab) == {name: PruneOutcome.KEPT}


@pytest.mark.full
def test_a_partition_that_somebody_detaches_while_pruning_is_at_work_is_theirs(lab, monkeypatch):
    first, second = make_past(lab, 5, 2)
    usual = removal.drop

    def then_detached_by_hand(*arguments):
        lab.do(f"ALTER TABLE idempotency_key_sealed DETACH PARTITION {second}")
        return usual(*arguments)

    monkeypatch.setattr(removal, "drop", then_detached_by_hand)
    assert fates(lab) == {first: PruneOutcome.DROPPED, second: PruneOutcome.KEPT}


def test_a_detached_partition_with_anything_that_has_not_expired_stays(lab):
    (name,) = make_past(lab, 2)
    expire_in(lab, 2, 2)
    mark_as_leaving(lab, name)
    lab.do(f"ALTER TABLE idempotency_key_sealed DETACH PARTITION {name}")
    lab.do(f"ALTER TABLE {name} DROP CONSTRAINT idempotency_key_state, DROP CONSTRAINT idempotency_key_bounds")
    for odd in ("clock_timestamp() + interval '1 hour'", "NULL"):
        lab.do(f"UPDATE {name} SET expires_at = {odd}")
        assert fates(lab) == {name: PruneOutcome.NEEDS_REVIEW}, odd
    assert lab.ask(f"SELECT count(*) FROM {name}") == 2


@pytest.mark.full
def test_a_detachment_before_its_time_is_undone(lab):
    """Until then, its records answer nobody, and no other partition can go."""
    (due,) = make_past(lab, 2)
    keys = Keys(lab.aliases[0])
    keys.sealed(new_claim(), retention=3 * 86_400.0)
    early = lab.ask("SELECT tableoid::regclass::text FROM idempotency_key_sealed WHERE expires_at > now()")
    detach_and_stop_half_way(lab, early)
    assert lab.ask("SELECT count(*) FROM idempotency_key") == 0
    assert fates(lab)[due] is PruneOutcome.DROPPED
    assert lab.ask("SELECT count(*) FROM idempotency_key") == 1
    assert fates(lab) == {}


def test_a_partition_is_dropped_though_another_pruner_gives_up_before_it_is_detached(lab, crowd):
    """Behind a pooler, no lock keeps the second pruner out."""
    (name,) = make_past(lab, 2)

    def detach():
        with own_connection(lab.aliases[0]) as connection:
            removal.detach(connection, name, seconds=PATIENT)

    with own_connection(lab.aliases[0]) as blocking, transaction_on(blocking), blocking.cursor() as cursor:
        cursor.execute("LOCK TABLE ONLY idempotency_key_sealed IN SHARE UPDATE EXCLUSIVE MODE")
        detaching = crowd.start(detach)
        lab.until_waiting()
        with own_connection(lab.aliases[0]) as another:
            removal._withdraw_removal(another, name)
    detaching.result(PATIENT)
    assert fates(lab) == {name: PruneOutcome.DROPPED}


@pytest.mark.full
def test_somebody_elses_detachment_is_for_a_person_and_keeps_all_others(lab):
    foreign, ours = make_past(lab, 9, 2)
    lab.do(f"COMMENT ON TABLE {foreign} IS NULL")
    detach_and_stop_half_way(lab, foreign)
    assert fates(lab) == {foreign: PruneOutcome.NEEDS_REVIEW, ours: PruneOutcome.KEPT}
    assert f"somebody has to detach {foreign}" in reason(lab, ours)
    lab.do(f"ALTER TABLE idempotency_key_sealed DETACH PARTITION {foreign} FINALIZE")
    assert fates(lab) == {ours: PruneOutcome.DROPPED}


@pytest.mark.full
def test_a_partition_that_is_being_detached_is_no_cover(lab):
    with own_connection(lab.aliases[0]) as connection:
        _, before = partitions.read_intervals(connection)
    last = lab.ask(
        "SELECT max(inhrelid::regclass::text) FROM pg_inherits WHERE inhparent = 'idempotency_key_sealed'::regclass"
    )
    lab.do(f"DROP TABLE {partitions.TABLE}_{before[4].lower:%Y%m%d}")
    detach_and_stop_half_way(lab, last)
    with own_connection(lab.aliases[0]) as connection:
        assert partitions.read_intervals(connection)[1] == [*before[:4], *before[5:-1]]
    made = make_ahead(lab.aliases[0])
    assert (made.intervals, made.until) == ([before[4]], before[-1].lower), "what can be made is, and no more is said"
    with pytest.raises(StoreUnavailable, match="idempotency prune"):
        make_in_emergency(lab.aliases[0], 30 * DAY)


# --- others at work ---


@pytest.mark.full
def test_an_older_transaction_is_waited_for_and_the_next_run_goes_on(lab, impatient):
    (name,) = make_past(lab, 2)
    with older_transaction(lab) as other:
        backend = lab.ask("SELECT pg_backend_pid()", alias=other.alias)
        found = {each.name: each for each in prune(lab.aliases[0])}
        assert found[name].outcome is PruneOutcome.POSTPONED
        assert f"backend {backend}, open for " in found[name].reason
        assert is_pending(lab, name)
        assert fates(lab)[name] is PruneOutcome.POSTPONED, "and again"
    assert fates(lab) == {name: PruneOutcome.DROPPED}


@pytest.mark.full
def test_behind_one_that_is_postponed_no_other_is_waited_for(lab, impatient, monkeypatch):
    make_past(lab, 5, 4, 3)
    with older_transaction(lab), monkeypatch.context() as patch:
        patch.setattr(pruning.time, "sleep", slept := Mock())
        assert list(fates(lab).values()) == [PruneOutcome.POSTPONED] * 3
    slept.assert_not_called()


@pytest.mark.full
def test_what_ends_in_time_is_not_left_for_the_next_run(lab, crowd):
    (name,) = make_past(lab, 2)
    with older_transaction(lab):
        pruner = crowd.start(fates, lab, lab.session())
        eventually(lambda: is_pending(lab, name), "it is being detached")
        lab.until_waiting()
    assert pruner.result(PATIENT) == {name: PruneOutcome.DROPPED}


@pytest.mark.full
def test_the_roles_time_outs_do_not_cut_it_short(lab, crowd):
    """Two seconds for a statement are usual, and a detachment waits longer."""
    (name,) = make_past(lab, 2)
    alias = lab.session(server={"statement_timeout": "1s", "lock_timeout": "500ms"})
    with older_transaction(lab):
        pruner = crowd.start(fates, lab, alias)
        lab.until_waiting()
        began = lab.ask("SELECT clock_timestamp()")
        eventually(lambda: lab.ask("SELECT clock_timestamp() > %s + interval '1.2 s'", began), "longer than they allow")
        assert not pruner.done()
    assert pruner.result(PATIENT) == {name: PruneOutcome.DROPPED}


@pytest.mark.full
def test_a_transaction_timeout_ends_the_run_only_behind_a_pooler(lab, monkeypatch):
    if connections[lab.aliases[0]].pg_version < 170000:
        pytest.skip("this server has no transaction_timeout")
    (name,) = make_past(lab, 2)
    monkeypatch.setattr(pruning, "DETACH_TIMEOUT", timedelta(seconds=3))
    alias = lab.session(server={"transaction_timeout": "2s"})
    with older_transaction(lab):
        assert fates(lab, alias) == {name: PruneOutcome.POSTPONED}
    assert fates(lab) == {name: PruneOutcome.DROPPED}

    make_past(lab, 3)
    monkeypatch.setattr(removal, "_is_pooled", lambda *_: True)
    with older_transaction(lab), pytest.raises(Error, match="transaction timeout"):
        next(prune(alias))


@pytest.mark.full
def test_of_two_pruners_one_does_nothing(lab, crowd):
    (name,) = make_past(lab, 2)
    with older_transaction(lab):
        first = crowd.start(fates, lab, lab.session())
        eventually(lambda: is_pending(lab, name), "the first is at it")
        with pytest.raises(AnotherPruner):
            fates(lab, lab.session())
        assert fates(lab, dry_run=True) == {name: PruneOutcome.DUE}, "looking is allowed"
    assert first.result(PATIENT) == {name: PruneOutcome.DROPPED}
    assert fates(lab) == {}


@pytest.mark.full
def test_where_no_session_is_kept_two_pruners_do_no_harm(lab, crowd, monkeypatch):
    """Behind a pooler in transaction mode there is no lock to be alone by, and no time-out of the session's."""
    monkeypatch.setattr(removal, "begin", lambda connection, *, patience: True)
    names = make_past(lab, *range(2, 8))
    expire_in(lab, 4, 3)
    kept = Keys(lab.aliases[0]).sealed(new_claim())
    aliases = [lab.session() for _ in range(3)]
    for found in crowd.all_at_once([lambda alias=alias: list(prune(alias)) for alias in aliases]):
        assert [
            each for each in found if each.outcome is not PruneOutcome.DROPPED and "may not have" not in each.reason
        ] == []
    assert not any(is_there(lab, name) for name in names)
    assert Keys(lab.aliases[0]).count(kept) == 1


@pytest.mark.full
def test_a_partition_that_is_dropped_while_it_is_looked_at_is_not_taken_for_a_strange_one(lab, crowd):
    """From PostgreSQL 16 on, writing out its bounds waits for whoever drops it, and finds nothing then."""
    (name,) = make_past(lab, 2)
    others = {each.name for each in look_at_all(lab)} - {name}
    dropper = Keys(lab.session())
    with dropper.atomic():
        lab.do(f"DROP TABLE {name}", alias=dropper.alias)
        looking = crowd.start(look_at_all, lab, lab.session())
        eventually(lambda: looking.done() or lab.ask(WAIT_FOR_A_LOCK), "it has passed the table, or waits for it")
    found = looking.result(PATIENT)
    assert {each.name for each in found} - {name} == others
    assert [each for each in found if each.interval is None] == []


@pytest.mark.full
def test_the_bounds_of_a_partition_are_written_out_once(lab):
    """Written again, they could be gone in between: it would be taken for one with other bounds, and be kept."""
    query = lab.ask("SELECT prosrc FROM pg_proc WHERE oid = 'idempotency_partitions_v1'::regproc")
    query = query.replace("p_parent", "'idempotency_key_sealed'::regclass").replace("p_wait", "true")
    plan = "\n".join(line for (line,) in lab.rows(f"EXPLAIN VERBOSE {query}"))
    assert plan.count("pg_get_expr(") == 1, plan


@pytest.mark.full
def test_a_pooler_is_noticed_and_nothing_is_set_for_its_sessions(lab, monkeypatch):
    with own_connection(lab.aliases[0]) as connection:
        connection.ensure_connection()
        info = type("Info", (), {"backend_pid": 0})
        monkeypatch.setattr(psycopg.Connection, "info", info)
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_advisory_lock(7)")  # another client's
            assert removal.begin(connection, patience=timedelta(minutes=7))
            removal.end(connection)
            monkeypatch.undo()
            cursor.execute("SELECT current_setting('statement_timeout'), count(*) FROM pg_locks"
                           " WHERE locktype = 'advisory' AND pid = pg_backend_pid()")  # fmt: skip
            assert cursor.fetchone() == ("30s", 1)


@pytest.mark.full
def test_a_partition_that_somebody_reads_is_not_queued_for(lab, impatient):
    """Whoever waits for a table keeps everybody behind it waiting."""
    (name,) = make_past(lab, 2)
    mark_as_leaving(lab, name)
    lab.do(f"ALTER TABLE idempotency_key_sealed DETACH PARTITION {name} CONCURRENTLY")
    reader = Keys(lab.session())
    with reader.atomic():
        lab.rows(f"SELECT FROM {name}", alias=reader.alias)
        found = {each.name: each for each in prune(lab.aliases[0])}
        assert found[name].outcome is PruneOutcome.POSTPONED
        assert is_there(lab, name)
    assert fates(lab) == {name: PruneOutcome.DROPPED}


@pytest.mark.full
def test_one_that_cannot_go_does_not_keep_the_others(lab):
    stuck, other = make_past(lab, 5, 2)
    lab.do(f"CREATE VIEW somebodys AS SELECT id FROM {stuck}")
    found = {each.name: each for each in prune(lab.aliases[0])}
    assert (found[stuck].outcome, found[other].outcome) == (PruneOutcome.NEEDS_REVIEW, PruneOutcome.DROPPED)
    assert "somebodys" in found[stuck].reason
    lab.do("DROP VIEW somebodys")
    assert fates(lab) == {stuck: PruneOutcome.DROPPED}


@pytest.mark.full
@pytest.mark.parametrize("when", ["before", "after"])
def test_a_session_that_is_cut_at_any_step_leaves_what_the_next_run_ends(lab, monkeypatch, when):
    def cutting(usual):
        def cut(connection, *arguments, **named):
            if when == "after":
                usual(connection, *arguments, **named)
            with connection.cursor() as cursor:
                cursor.execute("SELECT pg_terminate_backend(pg_backend_pid())")

        return cut

    for step in ("announce_removal", "detach", "drop"):
        names = make_past(lab, 5, 2)
        with monkeypatch.context() as patched:
            patched.setattr(removal, step, cutting(getattr(removal, step)))
            with pytest.raises(Error):
                fates(lab)
        left = [name for name in names if is_there(lab, name)]
        assert fates(lab) == dict.fromkeys(left, PruneOutcome.DROPPED), step


# --- the keys meanwhile ---


@pytest.mark.full
def test_a_publication_of_all_tables_stands_in_nobodys_way(lab):
    """It refuses changes of a table without a key of its own, such as a partition that was made carelessly."""
    lab.do(f"CREATE PUBLICATION {lab.schema}_all FOR ALL TABLES")
    try:
        (name,) = make_past(lab, 2)
        (expired,) = expire_in(lab, 2)
        keys = Keys(lab.aliases[0])
        keys.sealed(rival_of(expired))
        assert fates(lab) == {name: PruneOutcome.DROPPED}
    finally:
        lab.do(f"DROP PUBLICATION {lab.schema}_all")


def test_a_key_that_is_used_again_after_its_expiry_survives(lab):
    (name,) = make_past(lab, 2)
    (expired,) = expire_in(lab, 2)
    keys = Keys(lab.aliases[0])
    again = keys.own(rival_of(expired))
    assert fates(lab) == {name: PruneOutcome.DROPPED}
    keys.seal(again)
    assert keys.claim(rival_of(expired)).verdict is Verdict.FOUND


@pytest.mark.full
def test_a_record_that_is_sealed_into_a_partition_that_is_due_is_waited_for(lab, crowd):
    """By a transaction that has taken very long. It has the table, so the partition is detached after it."""
    (name,) = make_past(lab, 2)
    owner = Keys(lab.session())
    with owner.atomic():
        claim = owner.own(new_claim())
        owner.seal(claim, retention=(past(2).lower + DAY / 2 - datetime.now(UTC)).total_seconds())
        pruner = crowd.start(fates, lab, lab.session())
        lab.until_waiting()
        assert is_there(lab, name)
    assert pruner.result(PATIENT) == {name: PruneOutcome.DROPPED}
