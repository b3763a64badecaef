"""Views in PHASED mode: their transactions, what they do after the operation, and outages."""

from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.core.exceptions import BadRequest, PermissionDenied
from django.db import OperationalError, connections, transaction
from django.http import StreamingHttpResponse
from rest_framework.exceptions import AuthenticationFailed, Throttled, ValidationError
from rest_framework.renderers import BrowsableAPIRenderer, JSONRenderer

from django_idempotency import IdempotencyMode
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Happened, operation
from django_idempotency.recovery import sweeping
from django_idempotency.recovery.sweeping import SweepOutcome
from tests.acceptance.scenarios.phased_helpers import _numbers, lapse, payment, put_up, three_lines
from tests.acceptance.scenarios.rest_framework_helpers import Envelope
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import raises
from tests.acceptance.scenarios.transaction_helpers import END_SESSION, end_session
from tests.acceptance.scenarios.ways import Reply, every_framework, function, viewset

pytestmark = pytest.mark.usefixtures("own_registry", "committed")


@every_framework
def test_atomic_requests_ends_where_the_view_begins(site, way, pay, outside, in_atomic_requests):
    in_atomic_requests()
    seen = []
    send = outside.send

    def sending(key):
        seen.append(connections["default"].in_atomic_block)
        return send(key)

    outside.send = sending
    put_up(site, way, three_lines(payment(outside)))
    assert site.send().status_code == 201
    assert seen == [False]
    outside.answers = [TimeoutError()]
    assert site.send(key="another").status_code == 503
    assert rows() == 3, "what was committed before it stays"


def test_atomic_requests_of_another_database_ends_where_the_view_begins(site, pay, other, in_atomic_requests):
    in_atomic_requests(alias=other)
    put_up(site, viewset, three_lines(pay))
    assert site.send().status_code == 201


def test_what_the_view_writes_itself_commits_by_itself(site, pay, outside):
    """As the documentation says: unfenced, and not undone."""
    outside.answers = [TimeoutError()]

    def handler(call):
        effect("mine")
        return three_lines(pay)(call)

    put_up(site, viewset, handler)
    assert site.send().status_code == 503
    assert rows() == 2


def test_a_transaction_around_a_call_is_refused(site, outside):
    def around(op):
        op.phase("first", lambda: effect() and None)
        with transaction.atomic():
            return op.call("send", outside.send)

    called = operation(f"scenarios.around.{next(_numbers)}")(around)
    put_up(site, viewset, lambda call: Reply(called().status))
    assert problem(site.send()) == "outcome-unknown"
    assert "op.call('send') inside a transaction on 'default'" in IdempotencyKey.objects.get().held_reason
    assert outside.keys == []


def test_a_streaming_response_is_replaced_too(site, pay):
    def handler(call):
        pay(amount=1)
        return StreamingHttpResponse([b"a", b"b"])

    put_up(site, function, handler)
    first = site.send()
    assert (first.status_code, first.json()["amount"]) == (201, 1)


def test_a_page_for_people_shows_the_recorded_answer(site, pay):
    put_up(site, viewset, three_lines(pay))
    first = site.send(headers={"Accept": "text/html"})
    assert (first.status_code, first.json()["amount"]) == (201, "1.10")
    assert_replays(site.send(headers={"Accept": "application/json"}), first)


@every_framework
def test_an_error_of_the_view_after_the_end_is_loud_and_the_answer_stands(site, way, pay):
    def handler(call):
        pay(amount=1)
        raise ZeroDivisionError

    put_up(site, way, handler)
    assert site.send().status_code == 500
    again = site.send()
    assert (again.status_code, again.json()["amount"]) == (201, 1)


@pytest.mark.parametrize(
    ("way", "refusal"),
    [
        (viewset, ValidationError),
        pytest.param(viewset, BadRequest, marks=pytest.mark.wide),  # The REST framework leaves it to Django.
        pytest.param(function, BadRequest, marks=pytest.mark.wide),
    ],
)
def test_a_refusal_after_the_end_gives_way_to_the_answer(site, way, pay, refusal):
    """The client would pay again, under a new key."""

    def handler(call):
        pay(amount=1)
        raise refusal("too late")

    put_up(site, way, handler)
    first = site.send()
    assert (first.status_code, first.json()["amount"]) == (201, 1)
    assert_replays(site.send(), first)


@pytest.mark.wide
@pytest.mark.parametrize("refusal", [ValidationError, BadRequest])
def test_an_envelope_does_not_take_that_answer_for_the_refusal(site, settings, pay, refusal):
    """It would report a payment as failed, or send its JSON as HTML."""

    def handler(call):
        pay(amount=1)
        raise refusal("too late")

    settings.MIDDLEWARE = [f"{Envelope.__module__}.Envelope", *settings.MIDDLEWARE]
    site.add(viewset(handler, {"mode": IdempotencyMode.PHASED}, renderer_classes=[BrowsableAPIRenderer, JSONRenderer]))
    first = site.send()
    assert (first.json()["result"]["amount"], first.exception) == (1, False)
    assert_replays(site.send(), first)


@pytest.mark.wide
@pytest.mark.parametrize(
    ("refusal", "header"), [(Throttled(wait=30), "Retry-After"), (AuthenticationFailed(), "WWW-Authenticate")]
)
def test_the_answer_of_the_operation_drops_the_headers_by_which_a_later_refusal_asked_for_a_retry(
    site, pay, refusal, header
):
    def handler(call):
        pay(amount=1)
        raise refusal

    site.add(viewset(handler, {"mode": IdempotencyMode.PHASED}, get_authenticate_header=lambda *_: "Bearer"))
    first = site.send()
    assert (first.status_code, first.get(header)) == (201, None)


@pytest.mark.wide
def test_a_view_that_has_not_refused_may_say_when_to_ask_again(site, pay):
    put_up(site, viewset, lambda call: Reply(202, pay(amount=1).data, {"Retry-After": "5"}))
    assert site.send()["Retry-After"] == "5"


@pytest.mark.wide
def test_the_answer_replaces_a_later_refusal_even_if_the_context_of_the_renderer_is_missing(site, pay):
    def handler(call):
        pay(amount=1)
        raise BadRequest

    site.add(viewset(handler, {"mode": IdempotencyMode.PHASED}, get_renderer_context=lambda view: view.context))
    first = site.send()
    assert (first.status_code, first.json()["amount"]) == (201, 1)


@pytest.mark.wide
@every_framework
def test_a_refusal_before_the_operation_is_left_to_django(site, way):
    put_up(site, way, raises(BadRequest))
    assert (site.send().status_code, records()) == (400, 0)


@pytest.mark.wide
def test_finalize_response_can_deny_the_answer(site, pay):
    def deny(self, request, response):
        raise PermissionDenied

    site.add(viewset(three_lines(pay), {"mode": IdempotencyMode.PHASED}, finalize_response=deny))
    assert site.send().status_code == 403


postgres_only = pytest.mark.skipif("connections['default'].vendor != 'postgresql'", reason="this is about PostgreSQL")


def reserve_in_outage(op):
    def reserve():
        end_session()
        raise ValidationError("It could not be reserved.")

    op.phase("reserve", reserve)


def call_in_outage(op):
    end_session()
    op.call("authorise", lambda key: None)


def begin_in_outage(op):
    end_session()
    op.phase("reserve", lambda: None)


def read_in_outage(op):
    end_session()
    IdempotencyKey.objects.count()


def block_in_outage(op):
    with transaction.atomic():
        connections["default"].cursor().execute(END_SESSION[connections["default"].vendor])


@pytest.mark.full
@pytest.mark.skipif("connections['default'].vendor == 'sqlite'", reason="SQLite has no sessions")
@pytest.mark.parametrize(
    "first_step",
    [
        reserve_in_outage,
        call_in_outage,
        begin_in_outage,
        read_in_outage,
        pytest.param(block_in_outage, marks=postgres_only),
    ],
)
def test_a_view_cannot_make_a_final_refusal_of_a_session_that_ends_in_the_first_step(site, first_step):
    pay = operation("scenarios.interrupted")(first_step)

    def handler(call):
        with pytest.raises((OperationalError, ValidationError)):
            pay()
        return Reply(400)

    put_up(site, viewset, handler)
    assert (site.send().status_code, IdempotencyKey.objects.count()) == (503, 0)


@pytest.mark.full
def test_a_view_may_refuse_because_another_database_is_down(site, other):
    @operation("scenarios.elsewhere")
    def pay(op):
        op.phase("look up", lambda: connections[other].cursor().execute(END_SESSION[connections[other].vendor]))

    def handler(call):
        with pytest.raises(OperationalError):
            pay()
        return Reply(424)

    put_up(site, viewset, handler)
    assert (site.send().status_code, IdempotencyKey.objects.count()) == (424, 0)


def test_a_client_whose_retry_does_not_reach_the_operation_leaves_time_to_a_sweeper(site, pay, outside):
    """As if the view looked for an open order, which the first phase has closed."""
    outside.answers.append(TimeoutError())
    site.add(function(Handling(three_lines(pay), lambda call: Reply(404)), {"mode": IdempotencyMode.PHASED}))
    assert int(site.send()["Retry-After"]) <= 30
    lapse()
    until_last_sweep = timedelta(seconds=int(site.send()["Retry-After"]) - 59)
    IdempotencyKey.objects.update(lease_expires_at=IdempotencyKey.objects.get().lease_expires_at - until_last_sweep)
    assert [each.outcome for each in sweeping.sweep("default", limit=1)] == [SweepOutcome.FINISHED]
    assert site.send().status_code == 201


def test_a_sweeper_connects_again_to_another_database_that_an_operation_reads(site, outside, other):
    def look_up(record):
        return Happened({"users": User.objects.using(other).count()})

    outside.answers += [TimeoutError(), TimeoutError()]
    put_up(site, function, three_lines(payment(outside, resolver=look_up)))
    assert [site.send(key).status_code for key in ("one", "two")] == [503, 503]
    lapse()
    with pytest.raises(OperationalError), connections[other].cursor() as cursor:
        cursor.execute(END_SESSION[connections[other].vendor])
    connections[other].errors_occurred = False  # After an idle time-out, Django knows nothing of it.
    swept = [each.outcome for each in sweeping.sweep("default", limit=2)]
    assert swept == [SweepOutcome.POSTPONED, SweepOutcome.FINISHED]
