"""Claims and seals with plain statements: when they are chosen, and that they keep the rules of the functions.

With IDEMPOTENCY_TEST_PATH=plain, all other tests use them too.
"""

from uuid import uuid4

import pytest
from django.db import OperationalError, connections

from django_idempotency.core.states import Sealing, State, Verdict
from django_idempotency.internals.django.db_savepoints import SentSavepoint
from django_idempotency.storage.new_connections import PLAIN_CLAIMS
from django_idempotency.storage.retention.intervals import Interval
from django_idempotency.storage.retention.partitions import create_partitions
from tests.support.databases import claim_paths
from tests.support.databases.keys import CREATED, Keys, new_claim, rival_of
from tests.support.databases.partitions import DAY, today
from tests.support.databases.wire import Wire
from tests.support.processes.poolers import pgbouncer
from tests.support.timing.crowds import Crowd

wide = pytest.mark.wide
plain, automatic, both = claim_paths.on("plain"), claim_paths.on("automatic"), claim_paths.on(*claim_paths.PATHS)
DAYS = DAY.total_seconds()
PATIENT = 20.0
FUNCTIONS = ["claim", "seal"]


@pytest.fixture
def owner(shared_lab):
    return Keys(shared_lab.session())


@pytest.fixture
def rival(shared_lab):
    return Keys(shared_lab.session())


def claim_as_a_view(keys, claim):
    savepoint = SentSavepoint(connections[keys.alias])
    savepoint.statement = "SAVEPOINT view"
    return keys.store.claim(claim, watch_transaction=True, savepoint_after=savepoint)


def commit(keys, claim, token=None):
    return keys.store.seal_and_commit(claim.id, token or claim.owner_token, CREATED, retention=3600.0, lease=30.0)


def functions_of_request(keys, *, reconnect=True):
    claim, connection = new_claim(), connections[keys.alias]
    if reconnect:
        connection.close()
    with Wire(connection) as wire, keys.atomic():
        assert claim_as_a_view(keys, claim).verdict is Verdict.CLAIMED
        assert commit(keys, claim)
    assert len(wire.round_trips) == 2
    return wire.functions


# --- the choice ---


@wide
@automatic
def test_new_connections_call_no_function_after_the_first_claim_of_a_process_until_they_last(owner):
    assert [functions_of_request(owner) for _ in range(3)] == [FUNCTIONS, [], []]
    later = [functions_of_request(owner, reconnect=False) for _ in range(PLAIN_CLAIMS)]
    assert later == [[]] * (PLAIN_CLAIMS - 1) + [FUNCTIONS]


@wide
@automatic
@pytest.mark.parametrize("how", [{"CONN_MAX_AGE": 60}, {"CONN_MAX_AGE": None}, {"options": {"pool": True}}], ids=str)
def test_connections_that_django_keeps_always_call_the_functions(shared_lab, how):
    keys = Keys(shared_lab.session(**how))
    try:
        assert [functions_of_request(keys) for _ in range(2)] == [FUNCTIONS] * 2
    finally:
        connections[keys.alias].close()
        connections[keys.alias].close_pool()


@pytest.mark.thorough
@automatic
def test_new_connections_to_pgbouncer_always_call_the_functions(shared_lab, owner, tmp_path):
    with pgbouncer(tmp_path, size=1, entry=connections[owner.alias].settings_dict) as port:
        keys = Keys(shared_lab.session(HOST="127.0.0.1", PORT=port, options={"options": ""}))
        shared_lab.do(f"SET search_path = {shared_lab.schema}", alias=keys.alias)
        assert [functions_of_request(keys) for _ in range(3)] == [FUNCTIONS] * 3


@wide
@automatic
def test_a_project_with_stricter_isolation_does_not_try_plain_statements_in_vain(shared_lab):
    keys = Keys(shared_lab.session(server={"default_transaction_isolation": "serializable"}))
    for _ in range(2):
        connections[keys.alias].close()
        with Wire(connections[keys.alias]) as wire, keys.atomic():
            assert keys.store.claim_and_begin(new_claim(), silence=30).verdict is Verdict.WRONG_ISOLATION
        assert len(wire.round_trips) == 2
        assert keys.store.claim_committed(new_claim()).verdict is Verdict.CLAIMED


# --- the claim ---


@wide
@plain
def test_a_replay_calls_no_function_and_writes_nothing(shared_lab, owner):
    claim = owner.sealed(new_claim(key="100% 'ü' \\ %(id)s"))
    with Wire(connections[owner.alias]) as wire, owner.atomic():
        record = claim_as_a_view(owner, rival_of(claim)).record
        assert shared_lab.ask("SELECT pg_current_xact_id_if_assigned()", alias=owner.alias) is None
    assert (record, record.key, wire.functions) == (owner.store.find(claim.id), claim.key, [])


@plain
def test_a_plain_claim_finds_a_record_beyond_its_retention_and_commits_no_claim_beside_it(owner):
    claim = owner.sealed(new_claim(), retention=5 * DAYS)
    with owner.atomic():
        assert owner.store.claim_and_begin(rival_of(claim), silence=30).record.response == CREATED
    assert owner.count(claim) == 1


@plain
def test_a_plain_claim_finds_what_is_sealed_into_a_new_partition_while_it_waits(lab):
    owner, rival, claim = Keys(lab.session()), Keys(lab.session()), new_claim()

    def duplicate():
        with rival.atomic():
            rival.own(new_claim())  # It has all its locks then. To take another one would refresh the partitions.
            return rival.claim(rival_of(claim, max_wait=PATIENT))

    with Crowd(1) as crowd:
        with owner.atomic():
            owner.own(claim)
            waiting = crowd.start(duplicate)
            lab.until_waiting()
            create_partitions(connections[owner.alias], [Interval(today() + 40 * DAY, today() + 42 * DAY)])
            assert owner.seal(claim, retention=40 * DAYS) is Sealing.SEALED
        assert waiting.result(PATIENT).verdict is Verdict.FOUND


@plain
def test_a_plain_claim_is_refused_in_another_isolation(shared_lab):
    keys, claim = Keys(shared_lab.session(server={"default_transaction_isolation": "repeatable read"})), new_claim()
    assert keys.claim(claim).verdict is Verdict.WRONG_ISOLATION
    assert keys.count(claim) == 0


@pytest.mark.parametrize("silence", ["0", pytest.param("10s", marks=wide), pytest.param("1h", marks=wide)])
def test_both_paths_leave_the_same_settings_to_the_view(shared_lab, silence):
    keys = Keys(shared_lab.session(server={"idle_in_transaction_session_timeout": silence}))

    def settings_after(path, claim):
        with claim_paths.taking(path), keys.atomic():
            shared_lab.do("SET LOCAL lock_timeout = '7s'", alias=keys.alias)
            claim(new_claim())
            return shared_lab.rows("SELECT name, setting FROM pg_settings", alias=keys.alias)

    for claim in (lambda row: claim_as_a_view(keys, row), lambda row: keys.store.claim_and_begin(row, silence=30)):
        assert settings_after("functions", claim) == settings_after("plain", claim)


@wide
@plain
def test_the_claim_of_an_expired_key_takes_one_more_round_trip_and_leaves_one_savepoint(shared_lab, owner):
    claim = rival_of(owner.expired(new_claim()))
    with owner.undone():
        with Wire(connections[owner.alias]) as wire:
            assert claim_as_a_view(owner, claim).verdict is Verdict.CLAIMED
        assert len(wire.round_trips) == 2
        shared_lab.do("ROLLBACK TO view", "RELEASE view", alias=owner.alias)
        assert owner.store.find(claim.id).owner_token == claim.owner_token
        with pytest.raises(OperationalError, match="does not exist"):
            shared_lab.do("RELEASE view", alias=owner.alias)


@wide
@plain
def test_a_plain_claim_that_has_waited_in_vain_leaves_no_error_on_its_connection(owner, rival):
    with owner.atomic(), rival.atomic():
        claim = owner.own(new_claim())
        assert claim_as_a_view(rival, rival_of(claim, max_wait=0.01)).verdict is Verdict.WAITED
        assert not connections[rival.alias].errors_occurred


@wide
@plain
def test_a_plain_claim_that_is_cancelled_is_not_sent_again(shared_lab, owner, rival):
    shared_lab.do("SET statement_timeout = '200ms'", alias=rival.alias)
    with owner.atomic(), Wire(connections[rival.alias]) as wire, pytest.raises(OperationalError, match="timeout"):
        rival.claim(rival_of(owner.own(new_claim()), max_wait=PATIENT))
    assert wire.functions == []


@wide
@both
def test_a_session_that_is_read_only_still_replays(shared_lab, owner):
    reader = Keys(shared_lab.session(server={"default_transaction_read_only": "on"}))
    assert reader.claim(rival_of(owner.sealed(new_claim()))).record.response == CREATED


@plain
def test_a_plain_claim_and_a_plain_replay_name_a_server_whose_commits_wait_for_a_standby(lab):
    keys, claim = Keys(lab.session()), new_claim()
    # The setting is for the whole server, which other tests share. test_replication.py has a real standby.
    lab.do(
        "CREATE FUNCTION current_setting(text) RETURNS text"
        " RETURN CASE $1 WHEN 'synchronous_standby_names' THEN '*' ELSE pg_catalog.current_setting($1) END",
        f"SET search_path = {lab.schema}, pg_catalog",
        "SET synchronous_commit = on",
        alias=keys.alias,
    )
    assert keys.claim(claim).primary
    assert keys.claim(rival_of(keys.sealed(new_claim()))).primary


# --- the seal ---


@both
def test_a_seal_with_another_token_commits_nothing(owner):
    claim = owner.own(new_claim())
    with owner.undone():
        effect = owner.own(new_claim())
        assert not commit(owner, claim, token=uuid4())
    assert (owner.count(effect), owner.store.find(claim.id).state) == (0, State.IN_FLIGHT)


@wide
@both
def test_a_seal_with_its_commit_is_lost_if_a_successor_is_just_sealing(shared_lab, owner, rival):
    claim = owner.lapsed(new_claim())
    successor = rival_of(claim)

    def seal_late():
        with owner.undone():
            owner.own(new_claim())
            return commit(owner, claim), owner.seal(claim)

    with Crowd(1) as crowd:
        with rival.atomic():
            assert rival.take_over(claim, successor)
            rival.seal(successor)
            late = crowd.start(seal_late)
            shared_lab.until_waiting()
        assert late.result(PATIENT) == (False, Sealing.LOST)


@both
def test_a_seal_with_its_commit_is_durable_and_keeps_the_wait_for_a_standby(shared_lab, owner):
    shared_lab.do(
        "CREATE TEMPORARY TABLE effect (durability text)",
        "CREATE FUNCTION pg_temp.note() RETURNS trigger LANGUAGE plpgsql"
        " AS $$ BEGIN UPDATE effect SET durability = current_setting('synchronous_commit'); RETURN NULL; END $$",
        "CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON effect INITIALLY DEFERRED"
        " FOR EACH ROW EXECUTE FUNCTION pg_temp.note()",
        alias=owner.alias,
    )
    for of_session, of_commit in (("off", "local"), ("remote_apply", "remote_apply")):
        shared_lab.do(f"SET synchronous_commit = {of_session}", alias=owner.alias)
        with owner.atomic():
            shared_lab.do("INSERT INTO effect DEFAULT VALUES", alias=owner.alias)
            assert commit(owner, owner.own(new_claim()))
        assert shared_lab.ask("SELECT durability FROM effect", alias=owner.alias) == of_commit
        assert shared_lab.ask("SHOW synchronous_commit", alias=owner.alias) == of_session
