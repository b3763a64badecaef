"""What is told of each request: one word on its arrival, and one on the end of a key that was not answered."""

import logging
from contextlib import suppress
from datetime import timedelta
from functools import partial
from select import select
from unittest.mock import Mock
from uuid import uuid4

import pytest
from django.db import OperationalError, connection, connections, transaction
from django.utils import timezone

from django_idempotency import IdempotencyMode, signals
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.operations.definitions import registry
from django_idempotency.storage import store_for
from tests.acceptance.scenarios.site import Handling, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers, raises, refuses_unwritten
from tests.acceptance.scenarios.ways import Reply, every_framework, function, viewset
from tests.support.sites.modes import LEASED
from tests.support.timing.crowds import Crowd
from tests.support.timing.leases import let_leases_lapse

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@every_framework
def test_first_a_new_one_then_replays_and_mismatches(site, heard, way):
    site.add(way(Handling(answers()), {}))
    site.send()
    (told,) = heard.all
    record = IdempotencyKey.objects.get()
    assert told == {
        "outcome": signals.RequestOutcome.NEW,
        "endpoint": record.scope.partition(" ")[2],
        "record_id": record.pk,
        "using": "default",
        "age": None,
    }
    assert told["endpoint"].endswith(":POST")
    site.send()
    site.send(body={"other": 1})
    assert heard.take() == ["new", "replayed", "mismatch"]


@every_framework
@pytest.mark.parametrize("behave", [refuses_unwritten(400), raises(RuntimeError)], ids=["refusal", "error"])
def test_what_leaves_the_key_free_is_new_and_released(site, heard, way, behave):
    site.add(way(Handling(behave), {}))
    site.send()
    assert heard.take() == ["new", "released"]
    assert records() == 0


@every_framework
def test_a_refusal_after_a_write_is_replayed_and_its_correction_is_new(site, heard, way):
    site.add(way(Handling(answers(400), answers()), {}))
    assert [site.send(body={"amount": amount}).status_code for amount in (0, 0, 1)] == [400, 400, 201]
    assert heard.take() == ["new", "replayed", "new"]


@every_framework
def test_what_comes_without_a_usable_key_is_told_apart(site, heard, way):
    site.add(way(Handling(answers()), {}))
    site.send(None)
    site.send("a,b")
    site.send(body=b"", headers={"Transfer-Encoding": "chunked"})
    assert heard.take() == ["missing_key", "malformed_key", "refused"]
    site.send(user=None)
    # A REST framework view has asked who that is before it looks for a key.
    assert heard.take() in ([], ["refused"])


def test_where_no_key_is_required_its_lack_is_counted_all_the_same(site, heard, in_atomic_requests):
    in_atomic_requests()
    site.add(viewset(Handling(answers()), {"required": False}))
    assert site.send(None).status_code == 201
    assert heard.take() == ["missing_key"]
    site.send(None, method="GET")
    assert heard.take() == []


def test_a_request_that_fails_without_a_key_is_counted_too(site, heard, in_atomic_requests):
    in_atomic_requests()
    site.add(function(Handling(raises(RuntimeError)), {"required": False}))
    assert site.send(None).status_code == 500
    assert heard.take() == ["missing_key"]
    assert heard.within.pop() == "default", "Django rolls back later"


@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="SQLite has one writer")
def test_a_duplicate_meanwhile_is_a_conflict(site, heard, caplog, mode):
    caplog.set_level(logging.INFO, logger="django_idempotency")
    statuses = []

    def handle(call):
        if not statuses:
            statuses.append(0)
            with Crowd(1) as crowd:
                statuses.append(crowd.start(site.send).result(30).status_code)
        return Reply(201, {})

    site.add(viewset(Handling(handle), {"mode": mode, "max_wait": timedelta(milliseconds=50)}))
    site.send()
    assert statuses == [0, 409]
    assert heard.take() == ["conflict", "new"], "in the order in which they ended"
    refused = [each.getMessage() for each in caplog.records if "refused" in each.getMessage()]
    assert refused == [f"{IdempotencyKey.objects.get().pk} is refused: in-progress."]


def test_a_lapsed_claim_is_taken_over_and_its_owner_fenced(site, heard):
    again = []

    def handle(call):
        if not again:
            again.append(None)
            with Crowd(1) as crowd:
                crowd.start(let_leases_lapse).result(30)
                again[0] = crowd.start(site.send).result(30)
        return Reply(201, {"row": str(effect().pk)})

    if connection.vendor == "sqlite":
        pytest.skip("SQLite has one writer")
    site.add(viewset(Handling(handle), {"mode": LEASED}))
    assert site.send().status_code == 409
    assert again[0].status_code == 201
    assert heard.take() == ["takeover", "new", "fenced"]
    assert rows() == 1


def test_a_store_that_is_down_is_unavailable(site, heard, monkeypatch, mode):
    def fail(*_, **__):
        raise OperationalError

    site.add(viewset(Handling(answers()), {"mode": mode}))
    site.send()
    heard.take()
    for way_in in ("claim", "claim_committed", "claim_and_begin"):
        monkeypatch.setattr(type(store_for("default")), way_in, fail)
    assert site.send().status_code == 503
    assert heard.take() == ["unavailable"]


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
def test_a_store_that_fails_at_the_seal_is_unavailable(site, heard, mode):
    def handle(call):
        connection.cursor().execute("SET TRANSACTION READ ONLY")
        return Reply(201, {})

    site.add(viewset(Handling(handle), {"mode": mode}))
    assert site.send().status_code == 503
    assert heard.take() == ["new", "unavailable"]


def kill_session(cursor):
    cursor.execute("SELECT pg_terminate_backend(pg_backend_pid())")


def stay_silent(cursor):
    cursor.execute("SET LOCAL idle_in_transaction_session_timeout = 20")
    select([connection.connection], [], [], 30)  # until the server says that it ends the session
    cursor.execute("SELECT 1")


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
@pytest.mark.parametrize(
    ("end", "swallowed"),
    [(kill_session, ()), (kill_session, (OperationalError,)), (stay_silent, ())],
    ids=["raised", "swallowed", "silent for too long"],
)
def test_a_store_that_ends_the_connection_of_the_view_is_unavailable(site, heard, mode, end, swallowed):
    def handle(call):
        with suppress(*swallowed), connection.cursor() as cursor:
            end(cursor)
        return Reply(400, {})

    site.add(viewset(Handling(handle), {"mode": mode}))
    assert site.send().status_code == 503
    assert heard.take() == ["new", "unavailable"]


def test_a_receiver_that_raises_is_logged_and_changes_nothing(site, heard, caplog):
    def fail(**_):
        raise RuntimeError("a receiver of the project's")

    signals.counted.connect(fail)
    try:
        site.add(viewset(Handling(answers()), {}))
        assert [site.send().status_code for _ in range(2)] == [201, 201]
    finally:
        signals.counted.disconnect(fail)
    assert heard.take() == ["new", "replayed"]
    logged = [each for each in caplog.records if each.name == "django.dispatch"]
    assert len(logged) == 2


def test_a_receiver_without_a_name_that_raises_is_logged_and_changes_nothing(site, caplog):
    fail = partial(Mock(side_effect=RuntimeError("a receiver of the project's")))
    signals.counted.connect(fail)
    try:
        site.add(viewset(Handling(answers()), {}))
        assert [site.send().status_code for _ in range(2)] == [201, 201]
    finally:
        signals.counted.disconnect(fail)
    assert (rows(), caplog.text.count("RuntimeError: a receiver of the project's")) == (1, 2)


def test_a_test_may_run_the_hooks_of_a_transaction_that_stays_open(site, heard):
    """``captureOnCommitCallbacks`` also runs each hook that a hook adds, so it would never end."""
    site.add(viewset(Handling(answers()), {"required": False}))
    with transaction.atomic():
        site.send(key=None)
        _, hook, _ = connection.run_on_commit.pop()
        hook()
        assert connection.run_on_commit == []
    assert heard.take() == ["missing_key"]
    heard.within.clear()  # This transaction never ends.


def test_a_receiver_may_query_even_badly(site, mode):
    """Behind COMMIT, nothing that it breaks is the request's."""
    asked = []

    def ask(**_):
        asked.append(rows())
        with connection.cursor() as cursor:
            cursor.execute("SELECT nonsense")

    signals.counted.connect(ask, sender=signals.RequestOutcome.NEW)
    try:
        site.add(viewset(Handling(lambda call: Reply(201, {"row": str(effect().pk)})), {"mode": mode}))
        assert site.send().status_code == 201
        assert site.send().headers["Idempotent-Replayed"] == "true"
    finally:
        signals.counted.disconnect(ask, sender=signals.RequestOutcome.NEW)
    assert asked == [1], "it sees the effect, and hears of one outcome alone"
    assert rows() == 1


@pytest.mark.full
def test_a_receiver_waits_for_the_outermost_transaction_on_whichever_database(site, other):
    in_transaction = []

    def look(**_):
        in_transaction.append(connection.in_atomic_block or connections[other].in_atomic_block)

    site.add(viewset(Handling(answers()), {"required": False}))
    signals.counted.connect(look)
    try:
        for outer, inner in [("default", other), (other, "default")]:
            with transaction.atomic(outer), transaction.atomic(inner):
                assert site.send(key=None).status_code == 201
    finally:
        signals.counted.disconnect(look)
    assert in_transaction == [False, False]


def _parts(answer):
    return answer.status, answer.data


class TestLate:
    HEADER = "First-Sent"

    @pytest.fixture(autouse=True)
    def header(self, settings):
        settings.IDEMPOTENCY = {"FIRST_SENT_HEADER": self.HEADER, "RETENTION": timedelta(hours=1)}

    def sent(self, ago):
        return {self.HEADER: (timezone.now() - ago).isoformat()}

    def test_what_is_older_than_the_retention_is_refused_and_leaves_nothing(self, site, heard, mode):
        handler = Handling(answers())
        site.add(viewset(handler, {"mode": mode, "refuse_late": True}))
        late = site.send(headers=self.sent(timedelta(hours=2)))
        assert (late.status_code, problem(late)) == (410, "too-late")
        assert "Retry-After" not in late.headers
        document = late.json()
        assert document["retention_seconds"] == 3600
        assert 7200 <= document["age_seconds"] < 7300
        assert heard.all[0]["age"] == pytest.approx(7200, abs=60)
        assert heard.take() == ["late"]
        assert (handler.entered, records()) == (0, 0)
        # In time it runs, under the same key.
        assert site.send(headers=self.sent(timedelta(minutes=44))).status_code == 201
        assert heard.take() == ["new"]

    def test_in_the_last_quarter_of_its_time_it_is_told_besides(self, site, heard):
        site.add(viewset(Handling(answers()), {}))
        for minutes, told in ((46, ["new", "nearly_late"]), (59, ["replayed", "nearly_late"]), (61, ["replayed"])):
            site.send(headers=self.sent(timedelta(minutes=minutes)))
            assert heard.take() == told

    def test_a_record_that_stands_is_replayed_whenever(self, site, heard):
        site.add(viewset(Handling(answers()), {"refuse_late": True}))
        first = site.send(headers=self.sent(timedelta(0)))
        again = site.send(headers=self.sent(timedelta(days=30)))
        assert (again.status_code, again.content) == (first.status_code, first.content)
        assert again.headers["Idempotent-Replayed"] == "true"
        other = site.send(body={"other": 1}, headers=self.sent(timedelta(days=30)))
        assert other.status_code == 422
        assert heard.take() == ["new", "replayed", "mismatch"]

    def test_one_that_has_expired_and_is_not_pruned_does_not_stand(self, site):
        handler = Handling(answers())
        site.add(viewset(handler, {"refuse_late": True}))
        site.send()
        IdempotencyKey.objects.update(expires_at=timezone.now())
        assert site.send(headers=self.sent(timedelta(hours=2))).status_code == 410
        assert handler.entered == 1

    @pytest.mark.skipif("connection.vendor == 'sqlite'", reason="SQLite has one writer")
    def test_what_died_under_a_lease_is_not_gone_on_with_late(self, site, heard):
        """Its claim may itself have come after the record was gone, and died before it was refused."""
        site.add(viewset(Handling(answers(503), answers()), {"mode": LEASED, "refuse_late": True}))
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(type(store_for("default")), "release", lambda *_: False)
            site.send()
        let_leases_lapse()
        heard.take()
        assert site.send(headers=self.sent(timedelta(hours=2))).status_code == 410
        assert heard.take() == ["late"]
        assert site.send(headers=self.sent(timedelta(0))).status_code == 201
        assert heard.take() == ["takeover"]

    def test_a_longer_retention_lets_a_request_run_that_was_refused(self, site, settings):
        """A limit, of which the guide warns: the record that the request may have had is gone."""
        site.add(viewset(Handling(answers()), {"refuse_late": True}))
        late = self.sent(timedelta(hours=2))
        assert site.send(headers=late).status_code == 410
        settings.IDEMPOTENCY = {**settings.IDEMPOTENCY, "RETENTION": timedelta(hours=4)}
        assert site.send(headers=late).status_code == 201

    def test_without_refusal_it_runs_and_is_counted(self, site, heard):
        site.add(viewset(Handling(answers()), {}))
        assert site.send(headers=self.sent(timedelta(hours=2))).status_code == 201
        assert heard.take() == ["late"]

    @pytest.mark.parametrize("value", ["yesterday", ""])
    def test_what_is_no_time_is_refused_and_named(self, site, heard, value):
        handler = Handling(answers())
        site.add(viewset(handler, {}))
        refused = site.send(headers={self.HEADER: value})
        assert (refused.status_code, problem(refused)) == (400, "malformed-first-sent")
        assert self.HEADER in refused.json()["detail"]
        assert heard.take() == ["malformed_key"]
        assert handler.entered == 0

    def test_a_clock_that_is_ahead_makes_an_age_of_nothing(self, site, heard):
        site.add(viewset(Handling(answers()), {"refuse_late": True}))
        assert site.send(headers=self.sent(-timedelta(days=9))).status_code == 201
        assert heard.all[0]["age"] == 0

    def test_a_time_of_another_unit_is_refused(self, site):
        """Its age would be 0 with each attempt."""
        site.add(viewset(Handling(answers()), {"trust_uuid7": True}))
        in_milliseconds = {self.HEADER: f"@{timezone.now().timestamp() * 1000:.0f}"}
        of_2203 = "06b5c8a4-7c00-7cc3-98c4-dc0c0c07398f"  # as the package "uuid7" makes them
        for key, headers, place in (("k", in_milliseconds, f"{self.HEADER} header"), (of_2203, {}, "key")):
            refused = site.send(key, headers=headers)
            assert problem(refused) == "malformed-first-sent"
            assert f"in the {place}" in refused.json()["detail"]

    def test_where_no_key_is_looked_at_the_header_is_not(self, site):
        site.add(viewset(Handling(answers()), {"required": False}))
        site.add(function(Handling(answers()), {"methods": {"PUT"}}, "others"), "others")
        assert site.send(None, headers={self.HEADER: "nonsense"}).status_code == 201
        assert site.send(to="/others/", headers={self.HEADER: "nonsense"}).status_code == 201

    def test_a_key_of_version_7_is_a_time_only_where_the_policy_says_so(self, site):
        old = "0192e8a4-7c00-7cc3-98c4-dc0c0c07398f"  # of 2024
        site.add(viewset(Handling(answers()), {"refuse_late": True}))
        site.add(viewset(Handling(answers()), {"refuse_late": True, "trust_uuid7": True}, "others"), "others")
        assert site.send(old).status_code == 201
        assert problem(site.send(old, to="/others/")) == "too-late"
        # What the header says comes first.
        assert site.send(old, to="/others/", headers=self.sent(timedelta(0))).status_code == 201
        assert site.send("no-uuid", to="/others/").status_code == 201


class TestObserveOnly:
    @pytest.fixture(autouse=True)
    def observe(self, settings):
        settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}

    @every_framework
    def test_nothing_is_protected_and_all_is_counted(self, site, heard, way):
        handler = Handling(lambda call: Reply(201, {"row": str(effect().pk)}))
        site.add(way(handler, {}))
        first, again = site.send(), site.send()
        assert first.content != again.content
        assert "Idempotent-Replayed" not in again.headers
        assert [site.send(key).status_code for key in (None, "a,b")] == [201, 201]
        assert (handler.entered, rows(), records()) == (4, 4, 0)
        assert heard.take() == ["observed", "observed", "missing_key", "malformed_key"]

    def test_a_failure_is_djangos(self, site, heard, in_atomic_requests):
        in_atomic_requests()

        def fail(call):
            effect()
            raise RuntimeError

        site.add(viewset(Handling(fail), {}))
        assert site.send().status_code == 500
        assert rows() == 0, "ATOMIC_REQUESTS rolled it back"
        assert heard.take() == ["observed"]
        assert heard.within.pop() == "default", "Django rolls back later"

    def test_without_atomic_requests_each_write_commits_by_itself(self, site):
        def fail(call):
            effect()
            raise RuntimeError

        site.add(viewset(Handling(fail), {}))
        assert site.send().status_code == 500
        assert rows() == 1

    def test_a_body_that_could_not_be_compared_reaches_the_view(self, site):
        site.add(viewset(Handling(lambda call: Reply(201, {"got": len(call.django_request.body)})), {}))
        assert site.send(body=b'{"a": NaN}').status_code == 201

    def test_an_operation_runs_under_a_key_that_is_not_the_clients(self, site, heard):
        @operation(f"observed.{uuid4().hex}")
        def pay(op):
            return op.finish(lambda: {"row": str(effect().pk)}, status=201)

        try:
            site.add(viewset(Handling(lambda call: Reply(*_parts(pay()))), {"mode": IdempotencyMode.PHASED}))
            assert [site.send().status_code for _ in range(2)] == [201, 201]
        finally:
            registry.pop(pay.definition.name)
        assert rows() == 2
        assert "a-key" not in IdempotencyKey.objects.values_list("key", flat=True)
        assert heard.take() == ["observed", "observed"]

    def test_it_is_said_once(self, site, caplog):
        from django_idempotency.http import reading

        reading._warn_that_nothing_is_protected.cache_clear()
        site.add(viewset(Handling(answers()), {}))
        for _ in range(3):
            site.send()
        said = [each for each in caplog.records if "OBSERVE_ONLY" in each.getMessage()]
        assert [each.levelname for each in said] == ["WARNING"]


def test_a_receiver_that_fails_does_not_undo_a_request_without_a_key(site, heard):
    def fail(**kwargs):
        with transaction.atomic(savepoint=False):  # as Model.save() does
            raise OperationalError

    site.add(transaction.atomic(function(Handling(answers()), {"required": False})))
    signals.counted.connect(fail)
    try:
        assert site.send(None).status_code == 201
    finally:
        signals.counted.disconnect(fail)
    assert (rows(), heard.take()) == (1, ["missing_key"])
