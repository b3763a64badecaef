"""Generators that a view has not read to their end. The garbage collector closes them in some later request."""

import gc
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from itertools import chain
from types import coroutine
from weakref import WeakSet

import pytest
from django.db import connection, transaction
from django.http import FileResponse, Http404, StreamingHttpResponse
from rest_framework.response import Response

from django_idempotency import IdempotencyMode
from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.functions import once
from django_idempotency.operations import operation
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.shared_checks import find_keepers_of_an_exception
from tests.acceptance.scenarios.site import assert_replays, effect, records, rows
from tests.acceptance.scenarios.ways import Reply, function, viewset
from tests.support.timing.crowds import Crowd

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]
postgres_only = pytest.mark.skipif("connection.vendor != 'postgresql'", reason="only PostgreSQL keeps cursors")


def test_the_exception_of_a_view_is_not_kept(site):
    """It keeps the variables of the view. An iterator among them would close its cursor in another request."""
    assert find_keepers_of_an_exception(site, viewset) == []


@postgres_only
@pytest.mark.parametrize("fails", [True, False])
def test_an_iterator_that_outlives_its_view_breaks_no_later_transaction(site, fails):
    unread = []

    def handle(call):
        effect()
        unread.append(Transfer.objects.iterator())
        next(unread[0])
        if fails:
            raise Http404
        return Reply(201)

    site.add(viewset(handle, {}))
    assert site.send().status_code == (404 if fails else 201)
    with transaction.atomic():
        later = effect()
        unread.pop().close()  # as the garbage collector does
    assert Transfer.objects.filter(pk=later.pk).exists()


@postgres_only
def test_an_iterator_of_a_block_that_the_view_has_rolled_back_breaks_no_transaction(site):
    def handle(call):
        effect()
        with suppress(LookupError), transaction.atomic():
            unread = Transfer.objects.iterator()
            next(unread)
            raise LookupError
        unread.close()
        return Reply(201)

    site.add(viewset(handle, {}))
    assert (site.send().status_code, rows()) == (201, 1)


@postgres_only
@pytest.mark.parametrize(("rolls_back", "kept"), [(False, 1), (True, 0)], ids=["kept", "undone"])
def test_an_iterator_that_is_closed_while_an_exception_handler_runs_breaks_no_transaction(site, rolls_back, kept):
    unread = []

    def handle(call):
        effect()
        unread.append(Transfer.objects.iterator())
        next(unread[0])
        raise LookupError

    def handle_exception(view, error):
        unread.pop().close()  # as the garbage collector does
        return Response({"transfers": Transfer.objects.count()}, status=402)

    site.add(viewset(handle, {"rollback_on_exception": rolls_back}, handle_exception=handle_exception))
    response = site.send()
    assert response.status_code == 402
    assert (response.json(), rows()) == ({"transfers": kept}, kept)


@postgres_only
def test_another_thread_that_closes_an_iterator_sends_no_statement(site):
    """The event loop closes an unfinished aiterator() at any time. The view would seem to be in a query still."""

    def handle(call):
        effect()
        unread = Transfer.objects.iterator()
        next(unread)
        with ThreadPoolExecutor() as event_loop:
            event_loop.submit(unread.close).result()
        with connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM pg_cursors WHERE NOT is_holdable")
            return Reply(201, {"open": cursor.fetchone()[0]})

    site.add(viewset(handle, {}))
    assert site.send().json() == {"open": 1}


@postgres_only
def test_the_garbage_collector_sends_no_statement_in_the_middle_of_another_query(site):
    """It would wait for ever for the lock of the driver, which its own thread holds."""

    def handle(call):
        unread = Transfer.objects.filter(pk=effect().pk).iterator()
        next(unread)
        lock = connection.connection.lock
        lock.acquire()
        rescue = threading.Timer(5, lock.release)
        rescue.start()
        unread.close()
        rescue.cancel()
        if has_not_waited := lock.locked():
            lock.release()
        return Reply(201, {"has_not_waited": has_not_waited})

    site.add(viewset(handle, {}))
    assert (site.send().json(), records()) == ({"has_not_waited": True}, 1)


def test_a_claim_that_asgiref_has_copied_to_the_worker_ends_all_the_same(site, in_atomic_requests):
    """It copies the context of a thread whose task is cancelled, as by asyncio.timeout()."""
    copies = []
    once(key="{order}", name="leftovers.slow")(lambda order: copies.append(copy_context()))(7)
    in_atomic_requests(True)
    site.add(viewset(lambda call: Reply(201, {"id": effect().pk}), {}))
    first, again = (copies[0].run(site.send) for _ in range(2))
    assert first.status_code == 201
    assert_replays(again, first)


@postgres_only
def test_a_function_in_a_thread_with_a_copied_context_ends_only_its_own_claim(site):
    """Its caller has ended meanwhile, so that the claim of the view is the next one in that context."""
    has_begun, may_end = threading.Event(), threading.Event()

    @once(key="{order}", name="leftovers.receipt")
    def send_receipt(order):
        has_begun.set()
        return may_end.wait(20)

    @once(key="{order}", name="leftovers.book", mode=IdempotencyMode.ATOMIC)
    def book(order):
        receipts.append(crowd.start(copy_context().run, send_receipt, order))
        assert has_begun.wait(20)

    def handle(call):
        book(7)
        may_end.set()
        assert receipts[0].result(20)
        return Reply(201, {"id": effect().pk})

    receipts = []
    site.add(viewset(handle, {}))
    with Crowd(1) as crowd:
        assert site.send().status_code == 201
        assert crowd.start(lambda: (rows(), records())).result(20) == (1, 3), "as another session sees it"


@postgres_only
def test_an_operation_that_is_held_closes_the_cursors_between_its_steps():
    unread = []

    @once(key="{order}")
    @operation("leftovers.held")
    def pay(op, order):
        unread.append(Transfer.objects.iterator())
        next(unread[0])
        op.call("bank", lambda key: 1 / 0)

    connection.close()  # with the cursors of earlier tests
    effect()
    with pytest.raises(OutcomeUnknown):
        pay(order=7)
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM pg_cursors")
        assert cursor.fetchone() == (0,)


def fail_in_a_block(*_):
    def in_a_block():
        with transaction.atomic():
            yield effect()

    unread = in_a_block()
    next(unread)
    raise Http404


def test_a_generator_in_a_block_does_not_end_that_of_the_caller():
    bill = once(key="{order}", name="leftovers.bill", mode=IdempotencyMode.ATOMIC)(lambda order: fail_in_a_block())
    with transaction.atomic():
        effect("of the caller")
        with suppress(Http404):
            bill(7)
        gc.collect()
    assert [each.memo for each in Transfer.objects.all()] == ["of the caller"]


def test_a_generator_does_not_keep_the_block_of_a_phase_open(site):
    pay = operation("leftovers.pay")(lambda op: op.finish(fail_in_a_block))
    site.add(viewset(lambda call: pay(), {"mode": IdempotencyMode.PHASED}))
    assert (site.send().status_code, rows(), records()) == (404, 0, 0)


def test_a_generator_in_a_reference_cycle_does_not_keep_the_block_of_a_phase_open(site):
    class Export:
        def __init__(self):
            self.lines = self.read()

        def read(self):
            with transaction.atomic():
                yield str(effect().pk)

    export = operation("leftovers.export")(lambda op: op.finish(lambda: next(Export().lines)))
    site.add(viewset(lambda call: export(), {"mode": IdempotencyMode.PHASED}))
    assert (site.send().status_code, connection.in_atomic_block) == (500, False)
    assert (rows(), records()) == (0, 0)


def test_a_phase_that_leaves_a_block_open_sends_no_success(site):
    """Django would end that block instead of the transaction of the phase."""

    def in_a_block():
        with transaction.atomic():
            yield str(effect().pk)

    generators = WeakSet()

    @operation("leftovers.book")
    def book(op):
        unread = in_a_block()
        generators.add(unread)
        return op.finish(lambda: next(unread))

    site.add(viewset(lambda call: Reply(201, book().data), {"mode": IdempotencyMode.PHASED}))
    assert (site.send().status_code, rows()) == (500, 0)
    assert not [each for each in generators if each.gi_frame], "It would end the block of a later request."


def refuse_with_a_cycle(lines):
    cycle = [lines, next(lines)]
    cycle.append(cycle)
    return Reply(400)


class Download:
    def __init__(self, lines):
        self.lines = lines

    def read(self, size):
        return next(self.lines, "").encode()

    def close(self):
        """It leaves its generator to the garbage collector."""


@pytest.mark.parametrize(
    ("respond", "status"),
    [
        pytest.param(lambda lines: StreamingHttpResponse(chain(lines), charset="ascii"), 500, id="cannot be encoded"),
        pytest.param(lambda lines: StreamingHttpResponse(chain(lines)), 500, id="too long"),
        pytest.param(lambda lines: FileResponse(Download(lines)), 500, id="a file that is too long"),
        pytest.param(refuse_with_a_cycle, 400, id="released"),
    ],
)
def test_a_response_that_is_not_recorded_leaves_no_generator_in_a_block(site, monkeypatch, respond, status):
    """Later, it would roll back the first half of the transaction of another request."""
    monkeypatch.setattr("django_idempotency.http.streamed_responses._MOST_IN_BLOCK", 50)
    left_in_transaction = []

    def in_a_block():
        try:
            with transaction.atomic():
                yield "Ł" * 99
        finally:
            left_in_transaction.append(connection.in_atomic_block)

    site.add(function(lambda call: respond(in_a_block()), {"max_response_bytes": 50}))
    assert site.send().status_code == status
    assert left_in_transaction == [True]


def test_a_coroutine_that_calls_the_function_in_an_except_clause_is_not_closed():
    bill = once(key="{order}", name="leftovers.bill_later")(lambda order: fail_in_a_block())

    def bill_while_handling(error):
        try:
            raise error  # as sync_to_async() does
        except KeyError:
            bill(7)

    async def caller():
        try:
            {}.popitem()
        except KeyError as error:
            await wait_for_thread(error)
        return "went on"

    waiting = caller()
    with pytest.raises(Http404):
        bill_while_handling(waiting.send(None))
    with pytest.raises(StopIteration, match="went on"):
        waiting.send(None)


@coroutine
def wait_for_thread(error):
    yield error


def stream_rows():
    """The driver keeps its lock until the last row is read. Each other statement waits for it."""
    with connection.cursor() as cursor:
        yield from (str(row) for row in cursor.stream("SELECT generate_series(1, 1000)"))


@postgres_only
def test_an_unfinished_query_does_not_hang_the_thread(site, case):
    def read():
        unread = stream_rows()
        return int(next(unread))

    def refuse(call):
        try:
            return read()
        except ValueError:  # Its traceback keeps the generator.
            raise Http404 from None

    def export(call):
        return StreamingHttpResponse(chain(["name"], stream_rows()))

    with case("a refusal"):
        site.add(viewset(refuse, {}))
        assert (site.send().status_code, records()) == (404, 0)
    with case("a long stream"):
        site.add(viewset(export, {"max_response_bytes": 10}))
        assert (site.send().getvalue()[-7:], records()) == (b"(1000,)", 1)
