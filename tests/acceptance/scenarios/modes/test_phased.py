"""Views in PHASED mode: the response when the operation finishes, stops halfway or never begins."""

from functools import wraps

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError
from psycopg.errors import QueryCanceled
from rest_framework.exceptions import ValidationError
from rest_framework.response import Response
from rest_framework.views import exception_handler

from django_idempotency import BodyCodec, IdempotencyMode
from django_idempotency.core.errors import KeyReused
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Declined, MisusedOperation, derive_key, discovery, operation
from django_idempotency.operations.definitions import registry
from django_idempotency.recovery import sweeping
from django_idempotency.recovery.sweeping import SweepOutcome
from django_idempotency.storage.base import NEVER
from tests.acceptance.scenarios.phased_helpers import _numbers, lapse, payment, put_up, three_lines
from tests.acceptance.scenarios.site import BODY, REPLAYED, Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import api_exception, raises
from tests.acceptance.scenarios.ways import Reply, every_framework, function, viewset
from tests.support.databases.records import stored_response

pytestmark = pytest.mark.usefixtures("own_registry", "committed")


# --- to its end ---


@every_framework
def test_the_answer_is_the_operations_and_so_is_each_replay(site, way, pay, outside):
    handling = put_up(site, way, three_lines(pay))
    first = site.send()
    assert (first.status_code, first.json()) == (
        201,
        {"charge": {"id": "c-1"}, "amount": "1.10", "memo": "recorded"},
    )
    assert first.headers["Content-Type"] == "application/json"
    again = site.send()
    assert_replays(again, first)
    assert (handling.entered, rows()) == (1, 2)
    sealed = IdempotencyKey.objects.get(state="sealed")
    assert outside.keys == [derive_key(sealed.scope, sealed.key, "authorise")]


def test_the_same_key_for_something_else_is_refused(site, pay, outside):
    put_up(site, viewset, three_lines(pay))
    site.send()
    refused = site.send(body=BODY | {"amount": "2.20"})
    assert (refused.status_code, problem(refused)) == (422, "key-reused")
    assert (rows(), len(outside.keys)) == (2, 1)


@every_framework
def test_what_is_sent_is_what_was_sealed_whatever_the_view_makes_of_it(site, way, pay):
    def handler(call):
        pay(amount=1)
        return Reply(418, {"I am": "a teapot"}, {"Location": "/nowhere/", "ETag": '"1"', "X-Own": "stays"})

    put_up(site, way, handler)
    first = site.send()
    assert (first.status_code, first.json()["amount"]) == (201, 1)
    assert "Location" not in first.headers, "a retry would not get it"
    assert "ETag" not in first.headers
    assert first.headers["X-Own"] == "stays"
    again = site.send()
    assert (again.status_code, again.content) == (first.status_code, first.content)


def test_headers_of_the_answer_are_sent_each_time(site):
    create = operation(f"scenarios.create.{next(_numbers)}")(
        lambda op: op.finish(lambda: {"id": effect().pk and 7}, headers=[("Location", "/things/7/")])
    )

    def handler(call):
        answer = create()
        return Reply(answer.status, answer.data, {"Location": "/wrong/", "Content-Encoding": "gzip"})

    put_up(site, function, handler)
    first = site.send()
    assert first.headers["Location"] == "/things/7/"
    assert_replays(site.send(), first)


@pytest.mark.wide
def test_a_file_that_the_answer_names_for_the_web_server_is_sent_only_once(site):
    export = operation(f"scenarios.export.{next(_numbers)}")(
        lambda op: op.finish(dict, headers=[("X-Sendfile", "/exports/7.csv")])
    )
    put_up(site, function, lambda call: Reply(export().status))
    assert site.send()["X-Sendfile"] == "/exports/7.csv"
    assert problem(site.send()) == "response-not-stored"


def test_a_refusal_before_the_operation_may_be_sent_with_status_200(site):
    handler = Handling(raises(lambda: api_exception(402)))
    site.add(viewset(handler, {"mode": IdempotencyMode.PHASED}, handle_exception=lambda view, error: Response("402")))
    assert (site.send().json(), records()) == ("402", 0)


def test_a_raised_success_without_an_operation_is_an_error(site):
    site.add(viewset(Handling(raises(lambda: api_exception(202))), {"mode": IdempotencyMode.PHASED}))
    assert "without finishing an operation" in str(site.send().exc_info[1])


def test_a_decline_is_an_answer_like_any_other(site, pay, outside):
    outside.answers = [Declined({"code": "no"})]
    put_up(site, viewset, three_lines(pay))
    first = site.send()
    assert (first.status_code, first.json()["declined"]) == (402, {"code": "no"})
    assert first.exception, "as for its replay. An envelope would report a success."
    assert_replays(site.send(), first)
    assert len(outside.keys) == 1


@every_framework
def test_a_response_without_content_stays_one(site, way):
    remove = operation(f"scenarios.remove.{next(_numbers)}")(
        lambda op: op.finish(lambda: effect() and None, status=204)
    )

    def handler(call):
        return Reply(remove().status)

    put_up(site, way, handler)
    first = site.send()
    assert (first.status_code, first.content) == (204, b"")
    assert "Content-Type" not in first.headers
    again = site.send()
    assert (again.status_code, again.content, again.headers[REPLAYED]) == (204, b"", "true")


def test_a_body_over_the_limit_is_sent_once(site, outside):
    """The first client has asked for it and gets it; what is not kept cannot be sent again."""
    put_up(site, viewset, three_lines(payment(outside, max_response_bytes=5)), max_response_bytes=5)
    first = site.send()
    assert (first.status_code, first.json()["amount"]) == (201, "1.10")
    again = site.send()
    assert (again.status_code, problem(again)) == (410, "response-not-stored")
    assert again.json()["original_status"] == 201
    assert rows() == 2


def test_a_body_is_stored_by_the_codec(site, outside):
    unpacked = []
    codec = BodyCodec(pack=lambda body: body[::-1], unpack=lambda stored: unpacked.append(1) or stored[::-1])
    put_up(site, viewset, three_lines(payment(outside, body_codec=codec)), body_codec=codec)
    first = site.send()
    assert first.json()["amount"] == "1.10"
    assert stored_response().body == first.content[::-1]
    assert unpacked == []
    assert_replays(site.send(), first)


# --- nobody knows ---


@every_framework
def test_a_call_without_an_answer_and_all_that_comes_after(site, way, pay, outside):
    outside.answers = [TimeoutError(), TimeoutError()]
    handling = put_up(site, way, three_lines(pay))
    first = site.send()
    assert (first.status_code, problem(first)) == (503, "outcome-unknown")
    assert 1 <= int(first.headers["Retry-After"]) <= 30
    meanwhile = site.send()
    assert (meanwhile.status_code, problem(meanwhile)) == (409, "in-progress")
    assert 1 <= int(meanwhile.headers["Retry-After"]) <= 30
    assert problem(site.send(body=BODY | {"amount": "2.20"})) == "key-reused"
    assert handling.entered == 1
    lapse()
    assert problem(site.send(body=BODY | {"amount": "2.20"})) == "key-reused", "of what has begun, nothing changes"
    assert problem(site.send()) == "outcome-unknown", "resumed, and silent again"
    lapse()
    answer = site.send()
    assert (answer.status_code, answer.json()["charge"]) == (201, {"id": "c-1"})
    assert REPLAYED not in answer.headers
    assert_replays(site.send(), answer)
    assert (rows(), len(outside.keys), len(set(outside.keys))) == (2, 3, 1)


def test_where_the_other_side_takes_no_keys_it_stays_held(site, outside):
    outside.answers = [TimeoutError()]
    put_up(site, viewset, three_lines(payment(outside, downstream_takes_keys=False)))
    assert site.send().status_code == 503
    lapse()
    for _ in range(2):
        held = site.send()
        assert (held.status_code, problem(held), held.headers["Retry-After"]) == (409, "held", "60")
    assert len(outside.keys) == 1
    assert IdempotencyKey.objects.get().held_reason == "the call 'authorise' ended in TimeoutError"


def test_after_a_sweep_the_retry_gets_the_truth(site, pay, outside):
    outside.answers = [TimeoutError()]
    handling = put_up(site, viewset, three_lines(pay))
    site.send()
    lapse()
    assert [swept.outcome for swept in sweeping.sweep("default", limit=5)] == [SweepOutcome.FINISHED]
    answer = site.send()
    assert (answer.status_code, answer.json()["amount"], answer.headers[REPLAYED]) == (201, "1.10", "true")
    assert (handling.entered, rows(), len(set(outside.keys))) == (1, 2, 1)


def test_a_view_that_swallows_it_cannot_tell_a_failure(site, pay, outside):
    outside.answers = [TimeoutError()]

    def handler(call):
        try:
            answer = pay(amount=1)
        except Exception:  # noqa: BLE001 - as careless as it is meant to be
            return Reply(402, {"status": "failed"})
        return Reply(answer.status, answer.data)

    put_up(site, viewset, handler)
    response = site.send()
    assert (response.status_code, problem(response)) == (503, "outcome-unknown")
    assert IdempotencyKey.objects.get().held_reason == "the call 'authorise' ended in TimeoutError"
    lapse()
    assert site.send().status_code == 201


@pytest.mark.parametrize("status", [200, 500])
def test_an_answer_before_the_operation_has_ended_is_not_sent(site, status):
    begin = operation(f"scenarios.begin.{next(_numbers)}")(lambda op: op.phase("begin", lambda: effect() and None))

    def handler(call):
        with pytest.raises(MisusedOperation):
            begin()
        return Reply(status, {})

    put_up(site, viewset, handler)
    response = site.send()
    assert (response.status_code, problem(response)) == (503, "outcome-unknown")
    assert (
        IdempotencyKey.objects.get().held_reason
        == "after the phase 'begin': the operation has begun and was not finished"
    )


@every_framework
@pytest.mark.parametrize(
    "error", [ValueError("card 4242"), ValidationError("no")], ids=["ValueError", "ValidationError"]
)
def test_an_error_after_something_has_begun_is_no_answer(site, way, error):
    def failing(op):
        op.phase("first", lambda: effect() and None)
        raise error

    fail = operation(f"scenarios.fail.{next(_numbers)}")(failing)
    put_up(site, way, lambda call: Reply(fail().status))
    response = site.send()
    assert (response.status_code, problem(response)) == (503, "outcome-unknown")
    assert IdempotencyKey.objects.get().held_reason == f"{type(error).__name__} was raised after the phase 'first'"
    assert rows() == 1


def test_a_result_that_cannot_be_kept_is_held_and_says_which(site, outside):
    outside.answers = [{"id": 1, "at": {1}}]
    put_up(site, viewset, three_lines(payment(outside)))
    assert problem(site.send()) == "outcome-unknown"
    assert "the result of the call 'authorise'.at is a set" in IdempotencyKey.objects.get().held_reason
    assert IdempotencyKey.objects.get().sweep_after == NEVER


def turned_into_502(error, context):
    """As projects have it, who want an answer to everything."""
    return exception_handler(error, context) or Response({"oops": type(error).__name__}, status=502)


@pytest.mark.parametrize(
    ("raised", "then"),
    [(None, "in-progress"), (ValueError(), "outcome-unknown")],
    ids=["by a call", "by the operation"],
)
def test_the_projects_exception_handler_does_not_make_something_else_of_it(site, outside, settings, raised, then):
    settings.REST_FRAMEWORK = settings.REST_FRAMEWORK | {"EXCEPTION_HANDLER": f"{__name__}.turned_into_502"}
    outside.answers = [TimeoutError()]

    def failing(op):
        if raised is None:
            op.call("send", outside.send)
        op.phase("first", lambda: None)
        raise raised

    fail = operation(f"scenarios.fail.{next(_numbers)}")(failing)
    put_up(site, viewset, lambda call: Reply(fail().status))
    response = site.send()
    assert (response.status_code, problem(response)) == (503, "outcome-unknown")
    assert problem(site.send()) == then


@pytest.mark.wide
def test_the_log_shows_which_function_was_refused_in_an_operation(site, caplog):
    def failing(op):
        op.phase("first", lambda: None)
        raise KeyReused  # as a function under once does

    fail = operation(f"scenarios.fail.{next(_numbers)}")(failing)
    put_up(site, viewset, lambda call: Reply(fail().status))
    assert problem(site.send()) == "outcome-unknown"
    assert "in failing" in caplog.text


def test_a_retry_continues_at_once_if_no_other_system_may_be_at_work(site):
    """Such as after a deadlock. Nobody works under the key any more, so there is nothing to wait for."""
    fails = [ValueError()]

    def reserve():
        if fails:
            raise fails.pop()
        return {"memo": effect().memo}

    def pay(op):
        op.phase("first", lambda: effect() and None)
        return op.finish(reserve)

    called = operation(f"scenarios.fail.{next(_numbers)}")(pay)
    put_up(site, viewset, lambda call: Reply(called().status))
    response = site.send()
    assert (problem(response), response.headers["Retry-After"]) == ("outcome-unknown", "1")
    assert site.send().status_code == 201
    assert rows() == 2


def fails_with(fails):
    def pay(op, **_):
        op.phase("first", lambda: None)
        if fails:
            raise fails.pop()
        return op.finish(dict)

    return pay


@pytest.mark.wide
def test_an_operation_whose_decorator_takes_an_argument_is_resumed(site):
    pay = fails_with([ValueError()])
    in_tenant = wraps(lambda op: None)(lambda op, tenant: pay(op))
    called = operation(f"scenarios.fail.{next(_numbers)}")(in_tenant)
    put_up(site, viewset, lambda call: Reply(called(tenant="acme").status))
    assert [site.send().status_code for _ in range(2)] == [503, 201]


@pytest.mark.wide
def test_an_operation_without_a_signature_keeps_its_own_type_error(site, caplog):
    pay = fails_with([TypeError("a bug of the project"), ValueError()])
    called = operation(f"scenarios.fail.{next(_numbers)}")(async_to_sync(sync_to_async(pay)))
    put_up(site, viewset, lambda call: Reply(called().status))
    assert [site.send().status_code for _ in range(3)] == [503, 503, 201]
    assert [type(each.exc_info[1]) for each in caplog.records if each.exc_info] == [ValueError, TypeError]


@pytest.mark.wide
def test_a_fresh_worker_imports_the_operation_that_it_must_resume(site, monkeypatch):
    name = f"scenarios.fail.{next(_numbers)}"
    called = operation(name)(fails_with([ValueError()]))
    put_up(site, viewset, lambda call: Reply(called().status))
    assert site.send().status_code == 503
    modules = {"operations": {name: registry.pop(name)}}
    monkeypatch.setattr(discovery, "autodiscover_modules", lambda module: registry.update(modules[module]))
    assert site.send().status_code == 201


# --- nothing has begun ---


@pytest.mark.parametrize(
    ("error", "status"), [(ValidationError("no"), 400), (ValueError("no"), 500)], ids=["400", "500"]
)
def test_a_first_phase_that_fails_frees_the_key(site, error, status):
    fails = [error]

    def first(op):
        def act():
            effect()
            if fails:
                raise fails.pop()

        op.phase("first", act)
        return op.finish(lambda: "done")

    called = operation(f"scenarios.first.{next(_numbers)}")(first)
    put_up(site, viewset, lambda call: Reply(called().status, "done"))
    assert site.send().status_code == status
    assert (rows(), records()) == (0, 0)
    assert site.send().status_code == 201
    assert rows() == 1


@pytest.mark.parametrize("status", [409, 500])
def test_an_error_before_the_operation_leaves_the_key_free(site, pay, status):
    replies = [Reply(status, {"no": status})]

    def handler(call):
        return replies.pop() if replies else three_lines(pay)(call)

    put_up(site, viewset, handler)
    refused = site.send()
    assert (refused.status_code, refused.json()) == (status, {"no": status})
    assert records() == 0
    assert site.send(body=BODY | {"corrected": True}).status_code == 201


def test_a_statement_that_was_cancelled_is_found_by_its_traceback(site, caplog):
    def cancelled(call):
        raise OperationalError from QueryCanceled()

    put_up(site, viewset, cancelled)
    assert problem(site.send()) == "transaction-conflict"
    assert "raise OperationalError from" in caplog.text


def test_a_success_without_an_operation_is_loud_and_records_nothing(site, caplog):
    put_up(site, viewset, lambda call: effect() and Reply(201, {}))
    response = site.send()
    assert response.status_code == 500
    assert records() == 0
    with pytest.raises(ImproperlyConfigured, match="answered without finishing an operation"):
        raise response.exc_info[1]


def test_parameters_that_cannot_be_stored_are_a_mistake_before_anything_begins(site, pay, outside):
    put_up(site, viewset, lambda call: Reply(pay(amount={1}).status))
    response = site.send()
    assert response.status_code == 500
    assert "parameters.amount is a set" in str(response.exc_info[1])
    assert (records(), rows(), outside.keys) == (0, 0, [])
