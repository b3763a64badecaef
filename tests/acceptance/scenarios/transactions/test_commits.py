"""COMMIT: what hangs on it, what it may refuse, and an answer of it that never arrives."""

import contextlib
import re

import psycopg
import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, IntegrityError, OperationalError, connection, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.http import StreamingHttpResponse
from django.utils import timezone
from django.utils.decorators import method_decorator
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import IdempotencyPolicy
from django_idempotency.claims.base import Claim
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.storage import postgres
from django_idempotency.storage.retention import coverage
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import RELEASING, answers, api_exception
from tests.acceptance.scenarios.ways import Reply, every_framework, function, viewset
from tests.support.databases import claim_paths
from tests.support.timing.crowds import Crowd
from tests.support.timing.waiting import eventually

committing = pytest.mark.usefixtures("committed")


class Hooks:
    """A handler that registers a hook, then does something; and how often the hooks ran."""

    def __init__(self, then=None):
        self.ran = 0
        self._then = then or answers()

    def __call__(self, call):
        transaction.on_commit(self.run)
        return self._then(call)

    def run(self):
        self.ran += 1


def declines(call):
    effect()
    raise api_exception(402)


@committing
class TestHooks:
    def test_once_for_the_success_and_never_for_a_replay(self, site, mode):
        hooks = Hooks()
        site.add(viewset(Handling(hooks), {"mode": mode}))
        first = site.send()
        assert hooks.ran == 1
        for _ in range(3):
            assert_replays(site.send(), first)
        assert hooks.ran == 1

    def test_hooks_do_not_run_for_writes_that_were_undone(self, site, mode):
        hooks = Hooks(declines)
        site.add(viewset(Handling(hooks), {"mode": mode, "rollback_on_exception": True}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (hooks.ran, rows()) == (0, 0)

    @pytest.mark.parametrize("refusal", [declines, answers(400)], ids=["raised", "returned"])
    def test_hooks_run_once_for_writes_that_a_refusal_keeps(self, site, mode, refusal):
        hooks = Hooks(refusal)
        site.add(viewset(Handling(hooks), {"mode": mode}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (hooks.ran, rows()) == (1, 1)

    def test_hooks_do_not_run_when_the_key_is_released(self, site, mode):
        hooks = Hooks(answers(400))
        site.add(function(Handling(hooks, answers()), {"mode": mode, "outcomes": RELEASING}))
        assert site.send().status_code == 400
        assert site.send().status_code == 201
        assert hooks.ran == 0

    def test_hooks_of_an_inner_block_run_only_if_it_is_kept(self, site):
        ran = []

        def handle(call):
            with transaction.atomic():
                transaction.on_commit(lambda: ran.append("kept"))
            with contextlib.suppress(LookupError), transaction.atomic():
                transaction.on_commit(lambda: ran.append("dropped"))
                raise LookupError
            return Reply(201, {"row": str(effect().pk)})

        site.add(viewset(Handling(handle), {}))
        assert site.send().status_code == 201
        assert ran == ["kept"]

    def test_one_that_raises_does_not_change_what_the_client_hears(self, site, caplog):
        def handle(call):
            transaction.on_commit(lambda: 1 / 0)
            return answers()(call)

        handler = Handling(handle)
        site.add(viewset(handler, {}))
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)
        assert (handler.entered, rows()) == (1, 1)
        assert "division by zero" in caplog.text

    def test_one_that_raises_does_not_keep_the_next_ones_from_running(self, site, mode):
        hooks = Hooks()

        def handle(call):
            transaction.on_commit(lambda: 1 / 0)
            return hooks(call)

        site.add(viewset(Handling(handle), {"mode": mode}))
        assert site.send().status_code == 201
        assert hooks.ran == 1

    def test_one_that_ends_the_process_leaves_the_answer(self, site):
        def leave():
            raise SystemExit

        def handle(call):
            transaction.on_commit(leave)
            return answers()(call)

        handler = Handling(handle)
        site.add(function(handler, {}))
        with pytest.raises(SystemExit):
            site.send()
        assert site.send().headers["Idempotent-Replayed"] == "true"
        assert (handler.entered, rows()) == (1, 1)


@pytest.mark.django_db
class TestHooksInsideATestCase:
    def test_a_project_sees_its_own_hooks_only(self, site, django_capture_on_commit_callbacks, mode):
        hooks = Hooks()
        site.add(viewset(Handling(hooks), {"mode": mode}))
        with django_capture_on_commit_callbacks(execute=True) as callbacks:
            first = site.send()
            assert_replays(site.send(), first)
        assert callbacks == [hooks.run]
        assert hooks.ran == 1

    def test_hooks_of_undone_writes_are_gone(self, site, django_capture_on_commit_callbacks, mode):
        policy = {"mode": mode, "rollback_on_exception": True, "outcomes": RELEASING}
        site.add(viewset(Handling(Hooks(declines), Hooks(answers(400))), policy))
        with django_capture_on_commit_callbacks() as callbacks:
            assert site.send().status_code == 402
            assert site.send("another").status_code == 400
        assert callbacks == []


@committing
class TestRefusals:
    """The database says no at COMMIT: nothing is kept, and the project hears its own error."""

    def test_a_deferred_constraint(self, site, mode):
        def handle(call):
            Transfer.objects.create(kind=Transfer.Kind.DEPOSIT, charge_id="00000000-0000-0000-0000-000000000000")
            return Reply(201, {"done": True})

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        site.client("ann").raise_request_exception = True
        with pytest.raises(Exception, match=r"(?i)foreign key"):
            site.send()
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    @pytest.mark.wide
    def test_a_deferred_constraint_raises_under_a_key_whose_record_has_expired(self, site):
        """On SQLite, this error has no SQLSTATE."""

        def handle(call):
            Transfer.objects.create(kind=Transfer.Kind.DEPOSIT, charge_id="00000000-0000-0000-0000-000000000000")
            return Reply(201, {"done": True})

        site.add(viewset(Handling(answers(), handle), {}))
        site.send()
        assert IdempotencyKey.objects.update(expires_at=timezone.now()) == 1
        assert site.send().exc_info[0] is IntegrityError

    @pytest.mark.wide
    def test_a_trigger_under_a_key_whose_record_has_expired(self, site, refusing_trigger):
        site.add(viewset(Handling(answers()), {}))
        site.send()
        assert IdempotencyKey.objects.update(expires_at=timezone.now()) == 1
        refusing_trigger("P0001")
        response = site.send()
        assert response.status_code == 500
        assert "no, of the trigger" in str(response.exc_info[1])

    def test_a_trigger_that_raises(self, case, site, refusing_trigger, mode):
        for code in ("P0001", "22012", "23514", "40001", "40P01", "55P03", "57014"):
            with case(code):
                refusing_trigger(code)
                site.add(function(Handling(answers()), {"mode": mode}))
                response = site.send()
                assert response.status_code >= 500 or problem(response)
                assert (rows(), records()) == (0, 0), "the key is not free"


@pytest.mark.wide
@pytest.mark.skipif(connection.vendor != "postgresql", reason="speaks PostgreSQL")
def test_a_deadlock_that_leaves_the_view_gets_503_and_frees_the_key(committed, site, mode):
    def lose_deadlock(call):
        effect()
        with connection.cursor() as cursor:
            cursor.execute("DO $$ BEGIN RAISE SQLSTATE '40P01'; END $$")

    site.add(function(Handling(lose_deadlock), {"mode": mode}))
    assert (site.send().status_code, rows(), records()) == (503, 0, 0)


@pytest.fixture
def refusing_trigger(committed):
    """A constraint trigger of the project's that fails, with a SQLSTATE, when the transaction commits."""
    if connection.vendor != "postgresql":
        pytest.skip("speaks PostgreSQL")

    def refuse_with(code):
        with connection.cursor() as cursor:
            cursor.execute(
                "CREATE OR REPLACE FUNCTION scenario_refuse() RETURNS trigger LANGUAGE plpgsql AS "
                f"$$ BEGIN RAISE EXCEPTION 'no, of the trigger' USING ERRCODE = '{code}'; END $$"
            )
            cursor.execute(
                "DROP TRIGGER IF EXISTS scenario_refuse ON payments_transfer; "
                "CREATE CONSTRAINT TRIGGER scenario_refuse AFTER INSERT ON payments_transfer "
                "DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION scenario_refuse()"
            )

    yield refuse_with
    with connection.cursor() as cursor:
        cursor.execute("DROP FUNCTION IF EXISTS scenario_refuse CASCADE")


@pytest.fixture
def cut_commit(monkeypatch):
    """The connection breaks at the next COMMIT of a handler's transaction: before it arrives, or after it is done."""

    def cut(*, done):
        commit, execute = BaseDatabaseWrapper._commit, psycopg.ClientCursor.execute

        def heal():
            monkeypatch.setattr(BaseDatabaseWrapper, "_commit", commit)
            monkeypatch.setattr(psycopg.ClientCursor, "execute", execute)

        def commit_and_break(self):
            heal()
            if done:
                commit(self)
            self.connection.close()
            raise OperationalError("server closed the connection unexpectedly")

        def execute_and_break(self, query, *arguments, **named):
            if not re.search(r";\s*COMMIT$", str(query)):
                return execute(self, query, *arguments, **named)
            heal()
            if done:
                execute(self, query, *arguments, **named)
            self.connection.close()
            raise psycopg.OperationalError("server closed the connection unexpectedly")

        monkeypatch.setattr(BaseDatabaseWrapper, "_commit", commit_and_break)
        # Where it travels with the seal.
        monkeypatch.setattr(psycopg.ClientCursor, "execute", execute_and_break)

    return cut


def breaks_commit(cut_commit, *, done, then=None):
    def handle(call):
        cut_commit(done=done)
        return (then or answers())(call)

    return handle


@pytest.fixture
def interrupt_commit(monkeypatch):
    """Something is raised while the message that ends with COMMIT is under way: by a signal, or a time-out of a hub."""

    def interrupt(error):
        execute = psycopg.ClientCursor.execute

        def send_and_raise(self, query, arguments=None, **named):
            if not re.search(r";\s*COMMIT$", str(query)):
                return execute(self, query, arguments, **named)
            monkeypatch.setattr(psycopg.ClientCursor, "execute", execute)
            self.connection.pgconn.send_query(self.mogrify(query, arguments).encode())
            raise error

        monkeypatch.setattr(psycopg.ClientCursor, "execute", send_and_raise)

    return interrupt


class Interrupted(BaseException):
    pass


postgres_only = pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
needs_a_server = pytest.mark.skipif("connection.vendor == 'sqlite'", reason="closing it ends a database in memory")


@committing
@needs_a_server
class TestLostAnswers:
    @every_framework
    def test_a_commit_that_was_done_and_not_confirmed_is_answered_as_done(self, site, cut_commit, way, mode):
        handler = Handling(breaks_commit(cut_commit, done=True))
        site.add(way(handler, {"mode": mode}))
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)
        assert (handler.entered, rows()) == (1, 1)

    def test_hooks_run_after_a_commit_that_was_done_and_not_confirmed(self, site, cut_commit, mode):
        hooks = Hooks(breaks_commit(cut_commit, done=True))
        site.add(viewset(Handling(hooks), {"mode": mode}))
        assert site.send().status_code == 201
        assert hooks.ran == 1

    def test_an_unconfirmed_commit_of_a_raised_decline_is_answered_as_done(self, site, cut_commit, mode):
        handler = Handling(breaks_commit(cut_commit, done=True, then=declines))
        site.add(viewset(handler, {"mode": mode}))
        first = site.send()
        assert first.status_code == 402
        assert_replays(site.send(), first)
        assert (handler.entered, rows()) == (1, 1)

    @postgres_only
    @pytest.mark.parametrize("error", [Interrupted(), LookupError()], ids=["BaseException", "Exception"])
    def test_an_interrupted_commit_leaves_nothing_open_and_a_retry_gets_its_answer(
        self, site, interrupt_commit, error, caplog
    ):
        def handle(call):
            interrupt_commit(error)
            return answers()(call)

        handler = Handling(handle)
        site.add(function(handler, {}))
        if isinstance(error, Interrupted):
            with pytest.raises(Interrupted):
                site.send()
            assert "was interrupted at its COMMIT" in caplog.text
        else:
            response = site.send()
            assert response.status_code == 201 or problem(response) == "outcome-unknown"
        assert not connection.in_atomic_block
        assert connection.savepoint_ids == []
        eventually(lambda: records("sealed"), "the server has done what it was sent")
        again = site.send()
        assert (again.status_code, again.headers["Idempotent-Replayed"]) == (201, "true")
        assert (handler.entered, rows()) == (1, 1)

    @postgres_only
    @pytest.mark.parametrize("same_name", [True, False])
    def test_a_stream_that_breaks_the_transaction_is_not_answered(self, site, same_name):
        """Nor is it brought back by a savepoint of ours, let alone by one of the project's."""

        def chunks():
            yield b"a"
            with contextlib.suppress(DatabaseError), connection.cursor() as cursor:
                cursor.execute("SELECT 1/0")
            yield b"b"

        def view(request):
            if same_name:
                with connection.cursor() as cursor:
                    cursor.execute(f"SAVEPOINT {postgres.BEFORE_SEAL}")
            effect()
            return StreamingHttpResponse(chunks(), status=201)

        site.add(idempotent_view(endpoint="stream")(view))
        response = site.send()
        assert (response.status_code, problem(response)) == (500, "broken-transaction")
        assert (rows(), records()) == (0, 0)

    def test_a_commit_that_never_arrived_is_an_unknown_outcome(self, site, cut_commit, mode):
        handler = Handling(breaks_commit(cut_commit, done=False), answers())
        site.add(viewset(handler, {"mode": mode}))
        response = site.send()
        assert (response.status_code, problem(response)) == (503, "outcome-unknown")
        assert int(response.headers["Retry-After"]) >= 1
        assert rows() == 0
        assert site.send().status_code == 201, "at once, in LEASED mode too"
        assert (handler.entered, rows(), records("sealed")) == (2, 1, 1)

    @pytest.mark.skipif("connection.vendor == 'sqlite'", reason="needs a second connection that writes")
    @claim_paths.on_both()
    def test_a_lost_commit_is_not_mistaken_for_that_of_a_duplicate(self, site, cut_commit, monkeypatch):
        look_up, duplicates = Claim.find_own_record, []

        def look_up_after_duplicate(claim, error):
            with Crowd(1) as crowd:
                duplicates.append(crowd.start(site.send).result(30))
            return look_up(claim, error)

        monkeypatch.setattr(Claim, "find_own_record", look_up_after_duplicate)
        site.add(viewset(Handling(breaks_commit(cut_commit, done=False), answers()), {}))
        response = site.send()
        assert (response.status_code, problem(response)) == (409, "lease-lost")
        assert (duplicates[0].status_code, rows()) == (201, 1)
        assert site.send().content == duplicates[0].content

    def test_where_the_database_stays_away_the_outcome_is_unknown(self, site, monkeypatch, cut_commit):
        def stay_away(self, parameters):
            raise OperationalError("connection refused")

        backend = type(connections["default"])  # While the view runs, the connection has a subclass of it.

        def handle(call):
            cut_commit(done=True)
            monkeypatch.setattr(backend, "get_new_connection", stay_away)
            return answers()(call)

        site.add(viewset(Handling(handle), {}))
        site.client("ann").session  # noqa: B018 - the session is read before the database goes away
        response = site.send()
        monkeypatch.undo()
        assert (response.status_code, problem(response)) == (503, "outcome-unknown")
        assert site.send().headers["Idempotent-Replayed"] == "true"
        assert rows() == 1

    def test_without_a_key_django_is_heard(self, site, cut_commit, in_atomic_requests):
        in_atomic_requests()
        site.add(viewset(Handling(breaks_commit(cut_commit, done=True)), {"required": False}))
        assert site.send(None).status_code == 500


@pytest.mark.wide
@postgres_only
@pytest.mark.parametrize("place", ["post", "dispatch"])
def test_a_block_on_another_database_inside_the_protection_keeps_only_the_attempt_that_succeeds(site, other, place):
    statements = ["DO $$ BEGIN RAISE lock_not_available; END $$", "SELECT 1"]

    @method_decorator(transaction.atomic(using=other), name=place)
    class InLedger(APIView):
        def post(self, request):
            Transfer.objects.using(other).create(kind=Transfer.Kind.DEPOSIT)
            connection.cursor().execute(statements.pop(0))
            return Response(status=201)

    site.add(type("Pay", (IdempotencyMixin, InLedger), {}).as_view())
    assert (problem(site.send()), rows()) == ("transaction-conflict", 0)
    assert (site.send().status_code, rows()) == (201, 1)


@pytest.mark.wide
@pytest.mark.parametrize(
    ("alias", "savepoint", "has_partition"),
    [("other", True, True), ("default", True, True), ("default", False, False)],
    ids=["another database", "that of the key", "before a partition is made"],
)
def test_a_block_of_a_base_class_inside_atomic_requests_is_refused(
    site, other, in_atomic_requests, monkeypatch, alias, savepoint, has_partition
):
    """It would end a block of the claim instead of its own. The client would get a success that is not committed."""

    @method_decorator(transaction.atomic(using=alias, savepoint=savepoint), name="dispatch")
    class InLedger(APIView):
        authentication_classes = permission_classes = ()

        def post(self, request):
            Transfer.objects.using(alias).create(kind=Transfer.Kind.DEPOSIT)
            return Response(status=201)

    in_atomic_requests(alias=alias)
    monkeypatch.setattr(coverage, "is_covered", lambda *_: has_partition)
    policy = IdempotencyPolicy(scope=lambda request: "partner")
    site.add(type("Pay", (IdempotencyMixin, InLedger), {"idempotency_policy": policy}).as_view())
    site.client(None).raise_request_exception = True
    with pytest.raises(ImproperlyConfigured, match=f"block on '{alias}' is open around.*a mixin"):
        site.send(user=None)
    assert (rows(), records(), connections[alias].in_atomic_block) == (0, 0, False)
