"""Which claims the backlog finds, and how many rows it reads for that."""

from dataclasses import replace
from uuid import UUID, uuid4

import pytest
from django.db import connections

from django_idempotency.core.progress import Progress, Step, StepKind
from django_idempotency.core.states import IdempotencyMode
from django_idempotency.models import Deadline, IdempotencyKey
from django_idempotency.operations.definitions import Happened
from django_idempotency.recovery.outside_answers import answer_call
from django_idempotency.storage import backlog
from django_idempotency.storage.after_migrate import adapt_after_migrate
from tests.support.databases.backends import SERVER, on_both_stores
from tests.support.databases.backlogs import copy_claim
from tests.support.databases.keys import Keys, new_claim

pytestmark = pytest.mark.wide

BANK = "system:bank"
PHASE = Step("reserve", StepKind.PHASE, done=True, result=[{"done": False, "system": "other", "key": "false"}])
on_the_server = pytest.mark.parametrize("backend", [SERVER], indirect=True)


@pytest.fixture
def keys(backend):
    keys = backend.session()
    IdempotencyKey.objects.using(keys.alias).all().delete()
    yield keys
    IdempotencyKey.objects.using(keys.alias).all().delete()


def call(system="bank", **fields):
    return Step(f"to {system}", StepKind.CALL, key=str(uuid4()), started_at=1.5, sends=1, system=system, **fields)


def waiting(keys, *steps, lease=-3600.0, pause=False):
    claim = keys.own(new_claim(mode=IdempotencyMode.PHASED))
    assert keys.advance(claim, Progress("shop.pay", {}, steps or (PHASE, call())), lease=lease, durable=False)
    if pause is not False:
        assert keys.store.hold(claim.id, claim.owner_token, "no answer", sweep_after=pause)
    return claim


def end_pauses(keys, *, limit):
    sample = backlog.sample_paused(keys.alias, BANK, limit=limit)
    return backlog.end_pauses_of(keys.alias, [record.id for record in sample])


def take(keys, system=BANK, **how):
    record = backlog.take_due(keys.alias, system, uuid4(), lease=30.0, **how)
    return record and record.id


@on_both_stores
@pytest.mark.parametrize(
    ("steps", "system"),
    [
        ([call()], BANK),
        ([PHASE, call("mail", done=True), call()], BANK),
        ([call(), call("refunds", compensating=True)], "system:refunds"),
        ([PHASE, call(compensating=True), *[replace(PHASE, compensating=True)] * 7], BANK),
        ([call('Bänk\'s "🏦" %s ')], 'system:Bänk\'s "🏦" %s '),
        ([call(None)], "operation:shop.pay"),
        ([call(done=True), PHASE], "operation:shop.pay"),
    ],
)
def test_a_claim_is_found_by_the_system_and_the_key_of_its_open_call(keys, steps, system):
    claim = waiting(keys, *steps)
    open_call = keys.store.find(claim.id).progress.open_call
    for step in steps:
        if step.key:
            assert backlog.find_by_open_call(keys.alias, UUID(step.key)) == ([claim.id] if step == open_call else [])
    assert backlog.find_due_systems(keys.alias) == [system]
    assert take(keys, "system:other") is None
    assert take(keys, system) == claim.id
    assert backlog.find_due_systems(keys.alias) == []


@on_both_stores
def test_an_encrypted_claim_is_found_by_its_system_and_its_key(keys, settings):
    settings.IDEMPOTENCY = {"ENCRYPTION_KEYS": ["k" * 32]}
    step = call()
    claim = waiting(keys, PHASE, step)
    assert backlog.find_by_open_call(keys.alias, UUID(step.key)) == [claim.id]
    assert take(keys) == claim.id


@on_both_stores
@pytest.mark.parametrize("result", [10**400, "x" * 200_000], ids=["number", "text"])
def test_a_claim_with_a_huge_result_and_a_long_name_of_its_system_is_stored_and_taken(keys, result):
    claim = waiting(keys, replace(PHASE, result=result), call("ü" * 5000))
    (system,) = backlog.find_due_systems(keys.alias)
    assert take(keys, system) == claim.id


@on_both_stores
def test_the_system_whose_claim_has_been_due_longest_comes_first(keys):
    for system, lease in (("a", -200.0), ("b", -300.0), ("c", -100.0)):
        waiting(keys, call(system), lease=lease)
    assert backlog.find_due_systems(keys.alias) == ["system:b", "system:a", "system:c"]


@on_both_stores
def test_the_place_chooses_between_the_first_and_the_last_claim_to_become_due(keys):
    first, second = waiting(keys, pause=-500.0), waiting(keys, lease=-450.0)
    middle, last = waiting(keys, pause=-250.0), waiting(keys, lease=-100.0)
    waiting(keys, lease=30.0)
    assert [backlog.count_due(keys.alias, BANK, limit=limit) for limit in (3, 9)] == [3, 4]
    taken = [take(keys, place=place) for place in (0.5, 1.0, 0.0, 0.5, 1.0)]
    assert taken == [middle.id, last.id, first.id, second.id, None]


@on_both_stores
def test_pauses_of_one_system_end_in_chunks_but_reviews_and_leases_do_not(keys):
    paused = {waiting(keys, pause=600.0).id for _ in range(3)}
    assert backlog.end_pauses_of(keys.alias, [waiting(keys, pause=None).id]) == 0
    waiting(keys, lease=30.0, pause=600.0)
    waiting(keys, call("mail"), pause=600.0)
    assert backlog.find_paused_systems(keys.alias) == [BANK, "system:mail"]
    assert [end_pauses(keys, limit=3) for _ in range(3)] == [3, 1, 0]
    assert backlog.find_paused_systems(keys.alias) == ["system:mail"]
    assert {take(keys) for _ in range(5)} == {*paused, None}


@on_both_stores
@pytest.mark.parametrize("change", [{"pause": None}, {"pause": 600.0}, {"lease": -5.0}])
def test_a_claim_that_was_held_or_renewed_since_a_sweeper_found_it_is_not_taken(keys, change):
    claim = waiting(keys, **change)
    assert keys.store.take_if_stale(claim.id, uuid4(), lease=30.0, stale_after=20.0) is None


@on_both_stores
def test_a_committed_atomic_claim_is_in_the_backlog_only_once_it_was_added(keys):
    claim = keys.own(new_claim(mode=IdempotencyMode.ATOMIC, lease=-3600.0))
    assert backlog.find_due_systems(keys.alias) == []
    assert [record.id for record in backlog.list_due(keys.alias, limit=9)] == [claim.id]
    backlog.add_atomic_claims(keys.alias)
    assert take(keys, backlog.NO_OPERATION) == claim.id


@on_the_server
def test_locked_claims_are_passed_over(keys, rival):
    locked = [waiting(keys, pause=pause) for pause in [-100.0] * 12 + [600.0]]
    free = waiting(keys, pause=600.0)
    with rival.undone():
        for claim in locked:
            assert rival.store.hand_over(claim.id, claim.owner_token, uuid4())
        assert end_pauses(keys, limit=9) == 1
        assert [take(keys), take(keys)] == [free.id, None]


# --- the cost ---

ROWS_READ = """
SELECT 'rows', sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
WHERE relnamespace = current_schema()::regnamespace
"""
HANDLER_CALLS = "SHOW SESSION STATUS WHERE variable_name RLIKE '^Handler_(read|icp_attempts)'"


def count_rows_read(keys, act):
    def read_counter():
        with connections[keys.alias].cursor() as cursor:
            cursor.execute(HANDLER_CALLS if SERVER == "mysql" else ROWS_READ)
            return sum(int(number) for _, number in cursor.fetchall())

    with keys.undone():
        before = read_counter()
        assert act()
        return read_counter() - before


@pytest.fixture(params=["usual", "flat"])
def own_table(request, settings):
    if SERVER == "mysql" and request.param == "usual":
        keys = request.getfixturevalue("keys")
        # Until MariaDB has purged the rows that an earlier test deleted, it counts them in its estimate of a range.
        # It may then read all of a system's paused claims from the index.
        with connections[keys.alias].cursor() as cursor:
            cursor.execute("TRUNCATE TABLE idempotency_key")
        return keys
    lab = request.getfixturevalue("lab")
    if request.param == "flat":
        settings.IDEMPOTENCY = {"DATABASES": lab.aliases[:1], "FLAT_DATABASES": lab.aliases[:1]}
        adapt_after_migrate(lab.aliases[0])
    return Keys(lab.aliases[0])


@pytest.mark.parametrize("statistics", ["outdated", "fresh"])
@pytest.mark.parametrize("others", [{}, {"pause": 600.0}, {"pause": None}, {"lease": 600.0}], ids=str)
def test_few_rows_are_read_beside_thousands_of_claims(own_table, others, statistics):
    keys, alias = own_table, own_table.alias

    def analyze():
        with connections[alias].cursor() as cursor:
            cursor.execute("ANALYZE TABLE idempotency_key" if SERVER == "mysql" else "VACUUM ANALYZE idempotency_key")

    keys.sealed(new_claim())
    analyze()
    step = call()
    copy_claim(alias, waiting(keys, PHASE, step, **others).id, step.key, 2000)
    waiting(keys, lease=-100.0)
    waiting(keys, pause=900.0)
    if statistics == "fresh":
        analyze()
    actions = {
        "due systems": lambda: backlog.find_due_systems(alias),
        "paused systems": lambda: backlog.find_paused_systems(alias),
        "count": lambda: backlog.count_due(alias, BANK, limit=32),
        "first": lambda: take(keys),
        "last": lambda: take(keys, place=1.0),
        "end pauses": lambda: end_pauses(keys, limit=5),
        "known call": lambda: answer_call(step.key, Happened(1), using=alias),
        "unknown call": lambda: not answer_call(uuid4(), Happened(1), using=alias),
    }
    read = {name: count_rows_read(keys, act) for name, act in actions.items()}
    assert {name: rows for name, rows in read.items() if rows > 150} == {}
    assert count_rows_read(keys, lambda: backlog.list_due(alias, limit=1)) > 2000, "the counter sees a scan"


@pytest.mark.parametrize("seconds_left", [-60.0, 3600.0, 86_400.0])
def test_the_search_for_near_deadlines_reads_few_of_thousands(own_table, monkeypatch, seconds_left):
    monkeypatch.setattr(backlog, "_URGENT_AT_ONCE", 10)
    keys, alias = own_table, own_table.alias
    now = keys.store.now()
    step = call(not_executed=1)
    copy_claim(alias, waiting(keys, step).id, step.key, 2000)
    claims = IdempotencyKey.objects.using(alias)
    claims.update(stale_after=0.0)
    nearest, *others = claims.values_list("id", flat=True)
    deadlines = Deadline.objects.using(alias)
    system = str(uuid4())  # The index may still have the deleted rows of another test.
    deadlines.bulk_create(Deadline(each, system, due_at=0.0, give_up_at=now + seconds_left) for each in others)
    backlog.record_deadline(alias, nearest, system, give_up_at=now + 1800, backoff=0.0)
    assert count_rows_read(keys, lambda: backlog.find_urgent(alias, system)[0] == nearest) <= 150
