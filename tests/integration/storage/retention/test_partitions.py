"""Partitions of sealed rows: there before anybody needs them, whoever makes them, whatever the session looks like."""

import time
from contextlib import contextmanager
from datetime import timedelta
from itertools import pairwise
from types import SimpleNamespace

import pytest
from django.core.management import call_command
from django.db import Error, OperationalError, ProgrammingError, connection, connections, transaction
from django.test.utils import CaptureQueriesContext

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.claims.claim_or_replay import claim_key
from django_idempotency.claims.keyed_request import KeyedRequest
from django_idempotency.conf import current
from django_idempotency.core.errors import KeyReused, StoreUnavailable
from django_idempotency.core.fingerprint import Content, EmptyBody
from django_idempotency.core.keys_and_ids import record_id
from django_idempotency.core.states import Verdict
from django_idempotency.storage.retention import coverage, partitions
from django_idempotency.storage.retention.coverage import is_covered, make_ahead, make_in_emergency
from django_idempotency.storage.retention.intervals import Interval, find_missing, reach_of
from django_idempotency.transactions.connecting import own_connection
from django_idempotency.transactions.request import RequestTransactions
from tests.support.databases.keys import CREATED, Keys, new_claim
from tests.support.databases.partitions import creating
from tests.support.sending.results import result_of
from tests.support.sites.modes import TRANSACTIONAL
from tests.support.timing.crowds import Crowd

pytestmark = pytest.mark.wide

DAY = timedelta(days=1)
PATIENT = 20.0

PARTITIONS = """
SELECT partition.relname, pg_get_expr(partition.relpartbound, partition.oid)
FROM pg_inherits AS i JOIN pg_class AS partition ON partition.oid = i.inhrelid
WHERE i.inhparent = 'idempotency_key_sealed'::regclass ORDER BY 2
"""
# A partition's columns are those of its parent; what is left without one was made and never attached.
STRAYS = """
SELECT relname FROM pg_class AS c WHERE relkind = 'r' AND NOT relispartition AND relnamespace = %s::regnamespace
AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname = 'owner_token')
"""


@pytest.fixture
def crowd():
    with Crowd(8) as crowd:
        yield crowd


def intervals(lab, alias=None):
    with own_connection(alias or lab.aliases[0]) as connection:
        return partitions.read_intervals(connection)[1]


def now(lab):
    with own_connection(lab.aliases[0]) as connection:
        return partitions.read_intervals(connection)[0]


def names(lab):
    return [name for name, _ in lab.rows(PARTITIONS)]


def drop_partitions(lab, *positions):
    for name in [names(lab)[position] for position in positions]:
        lab.do(f"DROP TABLE {name}")


def is_seamless(found):
    return all(one.upper == other.lower for one, other in pairwise(found))


# --- made ahead ---


def test_the_migration_leaves_a_table_that_can_serve_at_once(lab):
    moment = now(lab)
    found = intervals(lab)
    assert is_seamless(found)
    assert reach_of(found, moment) >= moment + current().MAX_RETENTION + 2 * DAY
    assert found == find_missing([], moment, current().MAX_RETENTION)
    assert make_ahead(lab.aliases[0]).intervals == []


def test_migrate_makes_what_is_missing_also_where_no_migration_is(lab, settings):
    settings.IDEMPOTENCY = {"DATABASES": lab.aliases[:1]}
    before = intervals(lab)
    drop_partitions(lab, -2, -1)
    call_command("migrate", "django_idempotency", database=lab.aliases[0], verbosity=0)
    assert intervals(lab) == before


@pytest.mark.wide
def test_migrate_makes_them_although_the_engine_lists_no_partitioned_table(lab, monkeypatch):
    """That of django-pgschemas does not."""
    introspection, before = connections[lab.aliases[0]].introspection, intervals(lab)
    list_all = introspection.get_table_list
    monkeypatch.setattr(
        introspection, "get_table_list", lambda cursor: [t for t in list_all(cursor) if t.name != "idempotency_key"]
    )
    drop_partitions(lab, -1)
    coverage.make_after_migrate(using=lab.aliases[0])
    assert intervals(lab) == before


def test_migrate_leaves_a_database_alone_whose_kind_cannot_hold_keys(db, monkeypatch):
    """It has the table too, unless a router keeps the app from it."""
    monkeypatch.setattr(connections["default"], "vendor", "oracle")
    with CaptureQueriesContext(connection) as asked:
        coverage.make_after_migrate(using="default")
    assert not asked


@pytest.mark.full
def test_every_partition_is_known_by_its_mark_and_has_what_its_parent_demands(lab):
    found = lab.rows(
        "SELECT obj_description(partition.oid), relispartition,"
        " (SELECT array_agg(pg_get_constraintdef(c.oid) ORDER BY contype, conname) FROM pg_constraint AS c"
        "  WHERE conrelid = partition.oid AND contype IN ('p', 'c'))"
        " FROM pg_inherits AS i JOIN pg_class AS partition ON partition.oid = i.inhrelid"
        " WHERE i.inhparent = 'idempotency_key_sealed'::regclass"
    )
    assert len(found) >= 10
    for comment, attached, (bounds, check, key) in found:
        assert (comment, attached, key) == (partitions.OWN_COMMENT, True, "PRIMARY KEY (id)")
        assert "in_flight" in check
        assert "expires_at <" in bounds


def test_the_planner_knows_that_a_new_partition_is_empty(lab):
    estimates = lab.rows(
        "SELECT DISTINCT reltuples FROM pg_inherits JOIN pg_class ON pg_class.oid = inhrelid"
        " WHERE inhparent = 'idempotency_key_sealed'::regclass"
    )
    assert estimates == [(0,)]


def test_a_gap_is_filled_and_a_plan_can_be_shown_first(lab):
    before = intervals(lab)
    drop_partitions(lab, 2, 3, 7)
    for dry_run in (True, False):
        made = make_ahead(lab.aliases[0], dry_run=dry_run)
        assert made.intervals == [before[2], before[3], before[7]]
        assert made.until == before[-1].upper, "as far as it reaches, or would"
        assert (intervals(lab) == before) is not dry_run


@pytest.mark.full
def test_a_longer_max_retention_extends_the_cover(lab, settings):
    before = intervals(lab)
    settings.IDEMPOTENCY = {"MAX_RETENTION": 30 * DAY}
    made = make_ahead(lab.aliases[0])
    assert made.until >= now(lab) + 30 * DAY
    after = intervals(lab)
    assert after[: len(before)] == before
    assert is_seamless(after)
    assert len(after) <= len(before) + 8, "in longer intervals, not in more of them"


@pytest.mark.full
def test_partitions_of_other_lengths_and_names_are_recognised_by_their_bounds(lab):
    first, second, third, *_ = intervals(lab)
    drop_partitions(lab, 0, 1, 2)
    lab.do(
        "CREATE TABLE renamed PARTITION OF idempotency_key_sealed (PRIMARY KEY (id))"
        f" FOR VALUES FROM ('{first.lower.isoformat()}') TO ('{(third.lower + DAY / 2).isoformat()}')"
    )
    assert make_ahead(lab.aliases[0]).intervals == [Interval(third.lower + DAY / 2, third.upper)]
    assert second.lower < third.lower


@pytest.mark.parametrize("end", ["MAXVALUE", "'infinity'"])
def test_a_partition_without_an_end_takes_all_that_expires_later(lab, end):
    today, tomorrow, *_ = intervals(lab)
    drop_partitions(lab, *range(1, len(names(lab))))
    lab.do(
        "CREATE TABLE for_ever PARTITION OF idempotency_key_sealed (PRIMARY KEY (id))"
        f" FOR VALUES FROM ('{tomorrow.lower.isoformat()}') TO ({end})"
    )
    alias = lab.session()
    assert is_covered(alias, 30 * DAY)
    assert make_ahead(alias).intervals == []
    assert intervals(lab)[0] == today


def test_partitions_of_infinite_times_are_in_nobodys_way(lab):
    before = intervals(lab)
    for number, bounds in enumerate(["(MINVALUE) TO ('-infinity')", "('infinity') TO (MAXVALUE)"]):
        lab.do(
            f"CREATE TABLE odd_{number} PARTITION OF idempotency_key_sealed (PRIMARY KEY (id)) FOR VALUES FROM {bounds}"
        )
    drop_partitions(lab, 1)
    alias = lab.session()
    assert not is_covered(alias, 3 * DAY)
    assert make_ahead(alias).intervals == [before[1]]
    assert is_covered(alias, 3 * DAY)


def test_partitions_are_made_while_a_request_holds_the_table(lab):
    keys = Keys(lab.session())
    drop_partitions(lab, -1)
    with keys.atomic():
        keys.sealed(new_claim())
        make_ahead(lab.session(server={"statement_timeout": "5s"}))
    assert len(intervals(lab)) >= 10


# --- two at once, and the unlucky ---


@pytest.mark.full
def test_two_creators_at_once_make_each_partition_once(lab, crowd):
    before = intervals(lab)
    drop_partitions(lab, 1, 2, -1)
    administrator = lab.session()
    # Both have seen the gaps and wait here.
    lab.do(f"SELECT pg_advisory_lock({partitions._ADVISORY_LOCK})", alias=administrator)
    creators = [crowd.start(make_ahead, lab.session()) for _ in range(2)]
    lab.until_waiting(2)
    lab.do(f"SELECT pg_advisory_unlock({partitions._ADVISORY_LOCK})", alias=administrator)
    made = [creator.result(PATIENT) for creator in creators]
    assert sorted(len(each.intervals) for each in made) == [0, 3]
    assert {each.until for each in made} == {before[-1].upper}
    assert intervals(lab) == before
    assert lab.rows(STRAYS, lab.schema) == []


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
def test_requests_that_all_lack_a_partition_make_each_once(lab, crowd, isolation):
    before = intervals(lab)
    drop_partitions(lab, *range(len(before)))
    aliases = [lab.session(server={"default_transaction_isolation": isolation}) for _ in range(6)]
    crowd.all_at_once([lambda alias=alias: make_in_emergency(alias, DAY) for alias in aliases])
    assert intervals(lab) == before


@pytest.mark.full
def test_a_creator_that_takes_too_long_is_not_waited_for(lab, monkeypatch):
    drop_partitions(lab, -1)
    administrator = lab.session()
    lab.do(f"SELECT pg_advisory_lock({partitions._ADVISORY_LOCK})", alias=administrator)
    monkeypatch.setattr(partitions, "_LOCK_TIMEOUT", "50ms")
    with pytest.raises(OperationalError, match="lock timeout"):
        make_ahead(lab.aliases[0])


class Crash(BaseException):
    """The process is gone."""


@pytest.mark.full
@pytest.mark.parametrize("way", ["error", "killed session"])
def test_a_crash_at_any_statement_leaves_nothing_that_blocks_the_interval(lab, monkeypatch, way):
    before = intervals(lab)
    usual = partitions._statements

    def interrupted_after(statements):
        def interrupted(*arguments):
            for number, statement in enumerate(usual(*arguments)):
                if number == statements:
                    if way == "killed session":
                        yield "SELECT pg_terminate_backend(pg_backend_pid())"
                    raise Crash
                yield statement

        return interrupted

    for after in (1, 2, 3, 4):
        drop_partitions(lab, -2, -1)
        with monkeypatch.context() as patch:
            patch.setattr(partitions, "_statements", interrupted_after(after))
            with pytest.raises((Crash, Error)):
                make_ahead(lab.aliases[0])
        assert lab.rows(STRAYS, lab.schema) == [], after
        assert intervals(lab) == before[:-2], after
        assert make_ahead(lab.aliases[0]).intervals == before[-2:]


@pytest.mark.full
def test_a_name_that_somebody_else_has_taken_is_left_to_them(lab):
    before = intervals(lab)
    taken = names(lab)[-1]
    drop_partitions(lab, -1)
    lab.do(f"CREATE TABLE {taken} (n int)", f"CREATE VIEW {taken}_2 AS SELECT 1 AS n", f"CREATE SEQUENCE {taken}_3")
    assert make_ahead(lab.aliases[0]).intervals == [before[-1]]
    assert names(lab)[-1] == f"{taken}_4"
    assert intervals(lab) == before


@pytest.mark.full
def test_a_partition_that_was_detached_by_hand_keeps_its_name_and_its_rows(lab):
    keys = Keys(lab.aliases[0])
    keys.sealed(new_claim(), retention=3600.0)
    (partition,) = lab.rows("SELECT tableoid::regclass::text FROM idempotency_key_sealed LIMIT 1")[0]
    lab.do(f"ALTER TABLE idempotency_key_sealed DETACH PARTITION {partition}")
    make_ahead(lab.aliases[0])
    assert lab.ask(f"SELECT count(*) FROM {partition}") == 1
    assert lab.ask("SELECT count(*) FROM idempotency_key_sealed") == 0


# --- sessions that look otherwise ---

SESSIONS = {
    "Kiritimati": {"timezone": "Pacific/Kiritimati"},
    "a zone of 1893": {"timezone": "Europe/Amsterdam"},
    "POSTGRES dates": {"datestyle": "Postgres, DMY", "timezone": "Asia/Kolkata"},
    "everything": {
        "datestyle": "SQL, DMY", "timezone": "Australia/Lord_Howe", "intervalstyle": "sql_standard",
        "extra_float_digits": "-15", "standard_conforming_strings": "off", "quote_all_identifiers": "on",
    },
}  # fmt: skip


@pytest.mark.full
def test_bounds_are_utc_whatever_the_session_thinks_of_dates(lab, settings):
    before = intervals(lab)
    for name, server in SESSIONS.items():
        drop_partitions(lab, 0, -1)
        alias = lab.session(server=server, TIME_ZONE=server["timezone"])
        assert make_ahead(alias).intervals == [before[0], before[-1]], name
        assert intervals(lab) == before == intervals(lab, alias), name
    settings.USE_TZ, settings.TIME_ZONE = False, "Asia/Kolkata"
    drop_partitions(lab, 0, -1)
    alias = lab.session()
    make_ahead(alias)
    assert intervals(lab, alias) == before, "without time zone support"


@pytest.mark.full
def test_partitions_lie_beside_their_table_wherever_the_session_would_put_them(lab):
    before = intervals(lab)
    drop_partitions(lab, -1)
    lab.do(f"CREATE SCHEMA {lab.schema}_tenant")
    try:
        make_ahead(lab.session(server={"search_path": f"{lab.schema}_tenant,{lab.schema}"}))
    finally:
        lab.do(f"DROP SCHEMA {lab.schema}_tenant CASCADE")
    assert intervals(lab) == before


@pytest.mark.full
def test_making_and_looking_never_wait_long_for_ddl(lab, crowd):
    drop_partitions(lab, -1)
    administrator = Keys(lab.session())
    with administrator.atomic():
        lab.do("LOCK TABLE idempotency_key IN SHARE MODE", alias=administrator.alias)
        making = crowd.start(make_ahead, lab.session(server={"statement_timeout": "0"}))
        with pytest.raises(OperationalError, match="lock timeout"):
            making.result(PATIENT)


# --- roles ---


@contextmanager
def role(lab, name, *grants):
    """A role of this test's own, as a name that needs quoting."""
    full = lab.role(f"{name} of tests")
    lab.do(f'CREATE ROLE "{full}" NOLOGIN', f'GRANT USAGE ON SCHEMA {lab.schema} TO "{full}"')
    try:
        lab.do(*(f'{grant} TO "{full}"' for grant in grants))
        yield full
    finally:
        lab.do(f'DROP OWNED BY "{full}" CASCADE', f'DROP ROLE "{full}"')


SERVING = (
    "GRANT SELECT, INSERT, UPDATE, DELETE ON idempotency_key, idempotency_key_in_flight, idempotency_key_sealed",
)


def session_as(lab, name):
    return lab.session(server={"role": name})


def test_a_role_that_may_not_make_tables_serves_as_long_as_the_cover_lasts(lab):
    drop_partitions(lab, -3, -2, -1)
    with role(lab, "server", *SERVING) as name:
        alias = session_as(lab, name)
        assert is_covered(alias, DAY)
        keys = Keys(alias)
        claim = keys.sealed(new_claim())
        assert keys.store.find(claim.id).response == CREATED
        expired = keys.expired(new_claim())
        assert keys.claim(expired).verdict is Verdict.CLAIMED
        assert keys.release(expired)
        lab.end(alias)


def test_without_cover_that_role_refuses_before_anything_runs_and_says_what_to_run(lab, settings):
    drop_partitions(lab, *range(1, len(names(lab))))
    with role(lab, "server", *SERVING) as name:
        alias = session_as(lab, name)
        with pytest.raises(StoreUnavailable, match=f"manage.py idempotency partitions --database {alias}") as refused:
            claim_through_the_service(settings, alias)
        assert refused.value.retry_after == coverage.RETRY_SECONDS
        assert lab.ask("SELECT count(*) FROM idempotency_key") == 0
        assert not connections[alias].in_atomic_block
        make_ahead(lab.aliases[0])  # what its owner does meanwhile
        claim_through_the_service(settings, alias).abandon()
        lab.end(alias)


def test_without_cover_that_role_still_answers_what_is_recorded(lab, settings):
    """The refusal says that nothing was executed."""
    claim_through_the_service(settings, lab.aliases[0]).finish(result_of(201, lambda: CREATED))
    drop_partitions(lab, 1)
    with role(lab, "server", *SERVING) as name:
        alias = session_as(lab, name)
        replay = claim_through_the_service(settings, alias)
        assert replay.response == CREATED
        assert not connections[alias].in_atomic_block
        lab.end(alias)


@pytest.mark.parametrize(
    ("change", "refusal"),
    [
        ("expires_at = now()", StoreUnavailable),
        ("fingerprint = overlay(fingerprint PLACING 'other' FROM 9)", KeyReused),  # It begins with the id of its key.
    ],
)
def test_without_a_partition_only_the_same_request_is_replayed_and_only_until_its_record_expires(
    lab, settings, change, refusal
):
    """An expired key is free again. Its view would run, and only the seal would fail."""
    claim_through_the_service(settings, lab.aliases[0]).finish(result_of(201, lambda: CREATED))
    lab.do(f"UPDATE idempotency_key SET {change}")
    drop_partitions(lab, 1)
    with role(lab, "server", *SERVING) as name:
        alias = session_as(lab, name)
        try:
            with pytest.raises(refusal):
                claim_through_the_service(settings, alias).abandon()
        finally:
            lab.end(alias)


@pytest.mark.full
def test_new_partitions_belong_to_whom_the_table_belongs_and_allow_what_it_allows(lab):
    reader_rights = ("GRANT SELECT ON idempotency_key_sealed",)
    with (
        role(lab, "owner", f"GRANT CREATE ON SCHEMA {lab.schema}") as owner,
        role(lab, "reader", *reader_rights) as reader,
        role(lab, "heir") as heir,
    ):
        tables = ("idempotency_key", "idempotency_key_in_flight", "idempotency_key_sealed")
        lab.do(*(f'ALTER TABLE {table} OWNER TO "{owner}"' for table in tables))
        lab.do(
            f'GRANT INSERT ON idempotency_key_sealed TO "{heir}" WITH GRANT OPTION',
            "GRANT UPDATE ON idempotency_key_sealed TO PUBLIC",
            f'ALTER DEFAULT PRIVILEGES IN SCHEMA {lab.schema} GRANT SELECT ON TABLES TO "{heir}"',
        )
        drop_partitions(lab, -2, -1)
        make_ahead(lab.aliases[0])  # as a superuser
        as_owner, as_reader = session_as(lab, owner), session_as(lab, reader)
        partition = names(lab)[-1]
        assert privileges(lab, partition) == privileges(lab, "idempotency_key_sealed")
        lab.do(f"DROP TABLE {names(lab)[-2]}", alias=as_owner)
        assert len(make_ahead(as_owner).intervals) == 1, "and as the owner itself"
        assert privileges(lab, names(lab)[-2]) == privileges(lab, "idempotency_key_sealed")
        assert lab.ask(f"SELECT count(*) FROM {partition}", alias=as_reader) == 0
        with pytest.raises(ProgrammingError, match="permission denied"):
            lab.do(f"DELETE FROM {partition}", alias=as_reader)
        lab.end(as_owner)
        lab.end(as_reader)
        lab.do(*(f"ALTER TABLE {name} OWNER TO CURRENT_USER" for name in (*tables, *names(lab))))


def privileges(lab, table):
    """The owner and every grant."""
    owner = lab.ask("SELECT relowner::regrole::text FROM pg_class WHERE oid = %s::regclass", table)
    grants = lab.rows(
        "SELECT grantee::regrole::text, privilege_type, is_grantable"
        " FROM pg_class, aclexplode(relacl) WHERE oid = %s::regclass",
        table,
    )
    return owner, set(grants)


# --- what a process remembers ---


@pytest.fixture
def looks(monkeypatch):
    """How often a process asked the database how far the partitions reach."""
    seen = []
    usual = partitions.read_intervals
    monkeypatch.setattr(
        partitions, "read_intervals", lambda connection, **how: seen.append(1) or usual(connection, **how)
    )
    return seen


def test_a_process_asks_once_until_the_cover_becomes_too_short_or_it_is_told_to_forget(lab, looks, monkeypatch):
    alias = lab.aliases[0]
    assert is_covered(alias, DAY)
    assert is_covered(alias, 7 * DAY)
    assert len(looks) == 1
    coverage.forget_reach(alias)
    assert is_covered(alias, DAY)
    assert len(looks) == 2
    much_later = time.monotonic() + (20 * DAY).total_seconds()
    monkeypatch.setattr(coverage, "time", SimpleNamespace(monotonic=lambda: much_later))
    is_covered(alias, DAY)
    assert len(looks) == 3


def test_a_cover_that_a_slow_view_would_outlast_is_not_enough(lab):
    cover = partitions.read_reach(connections[lab.aliases[0]])
    assert is_covered(lab.aliases[0], cover - timedelta(minutes=70))
    assert not is_covered(lab.aliases[0], cover - timedelta(minutes=50))


def test_a_look_changes_nothing_for_the_transaction_that_it_is_in(lab):
    alias = lab.session(server={"datestyle": "German", "lock_timeout": "7s"})
    with Keys(alias).atomic():
        assert is_covered(alias, DAY)
        assert lab.rows("SELECT current_setting('datestyle'), current_setting('lock_timeout')", alias=alias) == [
            ("German, DMY", "7s")
        ]


def test_what_a_rollback_took_away_is_not_remembered(lab):
    alias = lab.aliases[0]
    drop_partitions(lab, *range(1, len(names(lab))))
    with transaction.atomic(using=alias):
        make_in_emergency(alias, DAY)
        transaction.set_rollback(True, using=alias)
    assert not is_covered(alias, DAY)


# --- a partition that is missing all the same ---


def believe_in_cover(alias):
    """This process believes what is not so any more."""
    coverage._reaches[alias] = float("inf")


def claim_through_the_service(settings, alias, mode=IdempotencyMode.ATOMIC, *, joins=False):
    """A request that owns its key and has not ended, or the answer that is recorded."""
    settings.IDEMPOTENCY = {"DATABASES": ["default", alias]}
    policy = current().resolve(IdempotencyPolicy(using=alias, mode=mode, retention=3 * DAY))
    request = KeyedRequest("auth.user:5 charge:POST", "k", Content(method="POST", principal="", body=EmptyBody()))
    return claim_key(request, policy, RequestTransactions(joins=joins))


@pytest.mark.parametrize("mode", TRANSACTIONAL)
def test_a_partition_that_a_request_makes_first_is_there_for_others_while_its_view_runs(lab, settings, mode):
    before = intervals(lab)
    drop_partitions(lab, *range(1, len(before)))
    execution = claim_through_the_service(settings, lab.session(), mode)
    assert intervals(lab) == before
    with own_connection(lab.aliases[0]) as other, creating(other):
        pass  # nor has anybody who makes more of them to wait for the view
    execution.finish(result_of(201, lambda: CREATED))


@pytest.mark.parametrize("mode", TRANSACTIONAL)
def test_a_partition_that_is_missing_at_the_seal_is_made_and_nothing_is_lost(lab, settings, mode):
    alias = lab.session()
    lab.do("CREATE TABLE effect (n int)")
    before = intervals(lab)
    drop_partitions(lab, *range(1, len(before)))
    believe_in_cover(alias)
    execution = claim_through_the_service(settings, alias, mode)
    lab.do("INSERT INTO effect VALUES (1)", alias=alias)
    execution.finish(result_of(201, lambda: CREATED))
    assert lab.ask("SELECT count(*) FROM effect") == 1
    assert lab.ask("SELECT response_status FROM idempotency_key_sealed") == 201
    assert intervals(lab) == before
    assert Keys(alias).store.find(record_id("auth.user:5 charge:POST", "k")).response == CREATED


@pytest.mark.parametrize("mode", TRANSACTIONAL)
def test_a_partition_that_cannot_be_made_at_the_seal_undoes_the_effect_and_frees_the_key(lab, settings, mode):
    lab.do("CREATE TABLE effect (n int)")
    drop_partitions(lab, *range(1, len(names(lab))))
    with role(lab, "server", *SERVING, "GRANT INSERT ON effect") as name:
        alias = session_as(lab, name)
        believe_in_cover(alias)
        execution = claim_through_the_service(settings, alias, mode)
        lab.do("INSERT INTO effect VALUES (1)", alias=alias)
        with pytest.raises(StoreUnavailable):
            execution.finish(result_of(201, lambda: CREATED))
        assert lab.ask("SELECT count(*) FROM effect") == 0
        assert lab.ask("SELECT count(*) FROM idempotency_key") == 0
        assert not connections[alias].in_atomic_block
        lab.end(alias)


def test_a_function_that_joins_a_transaction_makes_no_partition(lab, settings):
    """Until its caller commits, everybody else who lacks one would wait for it."""
    drop_partitions(lab, *range(1, len(names(lab))))
    left, alias = names(lab), lab.session()
    with transaction.atomic(using=alias):
        with pytest.raises(StoreUnavailable, match=r"Run manage\.py idempotency partitions"):
            claim_through_the_service(settings, alias, joins=True)
        believe_in_cover(alias)
        execution = claim_through_the_service(settings, alias, joins=True)
        with pytest.raises(StoreUnavailable, match=r"Run manage\.py idempotency partitions"):
            execution.finish(result_of(201, lambda: CREATED))
    assert names(lab) == left


@pytest.mark.full
def test_a_partition_that_nobody_finds_though_it_was_made_is_an_outage(lab, settings, monkeypatch):
    alias = lab.session()
    drop_partitions(lab, *range(1, len(names(lab))))
    believe_in_cover(alias)
    execution = claim_through_the_service(settings, alias)
    monkeypatch.setattr(coverage, "make_in_emergency", lambda *_, **__: None)
    with pytest.raises(StoreUnavailable, match="no partition"):
        execution.finish(result_of(201, lambda: CREATED))


def test_a_request_does_not_wait_for_an_old_partition_that_a_pruner_has_locked(lab):
    here, other = lab.session(), lab.session()
    make_ahead(here)
    coverage._reaches.clear()  # as in a fresh process
    lab.do(
        "CREATE TABLE old PARTITION OF idempotency_key_sealed FOR VALUES FROM ('2020-01-01') TO ('2020-01-02')",
        "BEGIN",
        "LOCK TABLE old",
        alias=other,
    )
    assert is_covered(here, DAY)
