"""``atomic()`` blocks that overlap with ours: Django counts blocks, so one of theirs would end in the place of ours."""

from contextlib import suppress

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, IntegrityError, connection, connections, transaction
from django.http import StreamingHttpResponse

from django_idempotency.claims import atomic
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.internals.django.db_savepoints import NestedSavepoint
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers, raises
from tests.acceptance.scenarios.ways import Reply, api_class, every_framework, function, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


def leaves_open(call):
    effect()
    transaction.atomic().__enter__()
    effect()
    return Reply(201, {"done": True})


def streams_in_a_block(call):
    def generate():
        with transaction.atomic():
            effect()
            for _ in range(3):
                yield b"x" * 10

    return StreamingHttpResponse(generate(), status=201)


class TestLeftOpen:
    """Nothing would be committed, though the answer said so, and the connection would stay in the transaction."""

    def test_by_the_handler(self, site, mode):
        site.add(function(Handling(leaves_open, answers()), {"mode": mode}))
        assert problem(site.send()) == "broken-transaction"
        assert (rows(), records()) == (0, 0)
        first = site.send()
        assert first.status_code == 201
        assert_replays(site.send(), first)
        assert rows() == 1

    def test_by_a_handler_that_raises_then(self, site, mode):
        def handle(call):
            leaves_open(call)
            raise LookupError

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_by_a_stream_that_is_too_long_to_be_read_to_the_end_of_its_block(self, site, monkeypatch):
        """Its block would end when the client has read it all, and roll back when the client goes away."""
        monkeypatch.setattr("django_idempotency.http.streamed_responses._MOST_IN_BLOCK", 5)
        site.add(function(Handling(streams_in_a_block, answers()), {"max_response_bytes": 5}))
        assert problem(site.send()) == "broken-transaction"
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201
        assert rows() == 1

    def test_a_stream_that_was_read_to_its_end_has_left_nothing_open(self, site):
        site.add(function(Handling(streams_in_a_block), {}))
        first, again = site.send(), site.send()
        assert (first.getvalue(), again.content) == (b"x" * 30, b"x" * 30)
        assert rows() == 1

    def test_a_stream_that_the_view_has_begun_inside_a_block_is_recorded(self, site):
        def handle(call):
            response = streams_in_a_block(call)
            next(response.streaming_content)
            return response

        site.add(function(Handling(handle), {}))
        first, again = site.send(), site.send()
        assert (first.status_code, again.content, rows()) == (201, b"x" * 20, 1)

    def test_a_block_that_is_left_open_is_refused_where_the_savepoint_is_a_block_too(self, site, monkeypatch):
        monkeypatch.setattr(atomic, "savepoint_on", lambda connection, **_: NestedSavepoint(connection))
        site.add(function(Handling(leaves_open, answers()), {}))
        assert problem(site.send()) == "broken-transaction"
        assert site.send().status_code == 201
        assert rows() == 1


class AtomicMixin:
    """As it is around on the net."""

    @transaction.atomic
    def dispatch(self, request, *args, **kwargs):
        return super().dispatch(request, *args, **kwargs)


@pytest.mark.parametrize("on", [True, False], ids=["ATOMIC_REQUESTS", "alone"])
def test_a_mixin_whose_dispatch_begins_one_is_refused_before_the_handler_runs(site, in_atomic_requests, mode, on):
    in_atomic_requests(on)
    handler = Handling(answers())
    base = api_class(handler, {"mode": mode}).cls
    members = {"post": base.post, "idempotency_policy": base.idempotency_policy}
    site.add(type("Things", (IdempotencyMixin, AtomicMixin, *base.__bases__[1:]), members).as_view())
    site.client("ann").raise_request_exception = True
    for _ in range(2):
        with pytest.raises(Exception, match=r"An atomic\(\) block on 'default'"):
            site.send()
    assert (handler.entered, rows(), records()) == (0, 0, 0)


def test_transactions_that_somebody_manages_by_hand_are_refused(site, mode):
    """With autocommit off no block of Django's commits, so the answer would be a success that nobody keeps."""
    handler = Handling(answers())
    view = function(handler, {"mode": mode})

    def by_hand(request, **arguments):
        transaction.set_autocommit(False)
        try:
            return view(request, **arguments)
        finally:
            transaction.rollback()
            transaction.set_autocommit(True)

    site.add(by_hand)
    site.client("ann").raise_request_exception = True
    with pytest.raises(ImproperlyConfigured, match="Autocommit is off on 'default'"):
        site.send()
    assert (handler.entered, rows(), records()) == (0, 0, 0)


def commit_by_hand(get_response):
    def middleware(request):
        (alias,) = (each.alias for each in connections.all() if each.settings_dict["ATOMIC_REQUESTS"])
        transaction.set_autocommit(False, alias)
        try:
            return get_response(request)
        finally:
            transaction.commit(alias)
            transaction.set_autocommit(True, alias)

    return middleware


@pytest.mark.parametrize("on_other", [False, True], ids=["the database of the key", "another one"])
def test_a_middleware_that_commits_by_hand_around_atomic_requests_is_refused(
    site, settings, in_atomic_requests, mode, other, on_other
):
    """Django's block is a savepoint then. Its end would count as the COMMIT, and the writes in it would be lost."""
    alias = other if on_other else "default"
    in_atomic_requests(True, alias)
    settings.MIDDLEWARE = [f"{__name__}.commit_by_hand", *settings.MIDDLEWARE]
    handler = Handling(answers())
    site.add(function(handler, {"mode": mode}))
    site.client("ann").raise_request_exception = True
    with pytest.raises(ImproperlyConfigured, match=f"Autocommit is off on '{alias}'"):
        site.send()
    assert (handler.entered, rows(), records()) == (0, 0, 0)


def test_a_block_around_one_of_two_databases_leaves_none_of_ours_open(site, in_atomic_requests, other):
    """What was begun before it was noticed would fail every later request of this thread."""
    in_atomic_requests(True, "default")
    in_atomic_requests(True, other)
    view = function(Handling(answers()), {})

    def in_a_block(request, **arguments):
        with transaction.atomic(using=other):
            return view(request, **arguments)

    site.add(in_a_block, "wrapped")
    site.add(view)
    assert site.send(to="/wrapped/").status_code == 500
    assert not connection.in_atomic_block
    assert site.send().status_code == 201


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="has deferred constraints of its own kind")
@pytest.mark.parametrize("keys_on", ["default", "other"])
def test_the_database_of_the_keys_commits_last(site, in_atomic_requests, other, keys_on):
    """A COMMIT that fails elsewhere is heard of as a failure, and not behind a success that is recorded."""
    in_atomic_requests(True, "default")
    in_atomic_requests(True, other)
    elsewhere = "default" if keys_on == other else other

    def handle(call):
        Transfer.objects.using(keys_on).create(kind=Transfer.Kind.DEPOSIT)
        with connections[elsewhere].cursor() as cursor:
            cursor.execute("CREATE TEMP TABLE late (n int UNIQUE DEFERRABLE INITIALLY DEFERRED) ON COMMIT DROP")
            cursor.execute("INSERT INTO late VALUES (1), (1)")
        return Reply(201, {"done": True})

    site.add(viewset(Handling(handle, answers()), {"using": keys_on}))
    site.client("ann").raise_request_exception = True
    with pytest.raises(IntegrityError):
        site.send()
    assert (rows(), records()) == (0, 0)
    assert site.send().status_code == 201


def test_an_error_of_the_view_is_its_own_though_a_block_is_open(site, in_atomic_requests):
    in_atomic_requests()
    site.add(function(Handling(raises(lambda: LookupError("no such order"))), {}))
    site.client("ann").raise_request_exception = True
    with pytest.raises(LookupError, match="no such order"):
        site.send()
    assert rows() == 0


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="others undo only the statement that failed")
@pytest.mark.parametrize("where", ["in a stream", "around the seal"])
def test_who_breaks_another_transaction_makes_no_success(site, in_atomic_requests, other, mode, where):
    """As a helper does that writes an audit row, and hides its error."""
    in_atomic_requests()
    in_atomic_requests(alias=other)

    def write_audit_row():
        with suppress(DatabaseError):
            connections[other].cursor().execute("INSERT INTO no_such_table VALUES (1)")

    def lines():
        yield b"a"
        if where == "in a stream":
            write_audit_row()

    def audit(execute, sql, *rest):
        if where == "around the seal" and "seal" in sql:
            write_audit_row()
        return execute(sql, *rest)

    site.add(function(lambda call: StreamingHttpResponse(lines(), status=201), {"mode": mode}))
    with connection.execute_wrapper(audit):
        assert site.send().status_code == 500
    assert records() == 0


@every_framework
def test_a_block_around_the_view_is_nothing_to_a_request_that_claims_no_key(site, settings, in_atomic_requests, way):
    """A batch endpoint calls the view, or a middleware begins the block: with ATOMIC_REQUESTS, Django nests its own."""
    in_atomic_requests()
    site.add(transaction.atomic(way(Handling(answers()), {"required": False})))
    assert site.send(None, method="GET").status_code == 201
    assert site.send(None).status_code == 201
    assert site.send().status_code == 500
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    assert site.send().status_code == 201
    assert (rows(), records()) == (3, 0)
