"""Views in PHASED mode, in every way in: three lines around an operation, and what is heard of each of its ends."""

from __future__ import annotations

import itertools
from base64 import b32decode, b32encode, b64decode, b64encode
from datetime import timedelta
from decimal import Decimal
from functools import wraps
from unittest.mock import patch

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.auth.models import User
from django.core.exceptions import BadRequest, ImproperlyConfigured, PermissionDenied
from django.db import OperationalError, connections, transaction
from django.http import StreamingHttpResponse
from django.utils import timezone
from psycopg.errors import QueryCanceled
from rest_framework.exceptions import AuthenticationFailed, Throttled, ValidationError
from rest_framework.renderers import BrowsableAPIRenderer, JSONRenderer
from rest_framework.response import Response
from rest_framework.views import exception_handler

from django_idempotency import BodyCodec, FingerprintRules, IdempotencyMode
from django_idempotency.claims import claiming
from django_idempotency.claims.claim import current_claim
from django_idempotency.core.errors import KeyReused
from django_idempotency.core.operations import registry
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Declined, Happened, MisusedOperation, NotStorable, derive_key, operation
from django_idempotency.recovery import sweeping
from django_idempotency.recovery.sweeping import SweepOutcome
from django_idempotency.storage.base import NEVER
from tests.support.listening import heard
from tests.support.workshops import run_once

from .site import BODY, REPLAYED, Handling, assert_replays, effect, problem, records, rows
from .table import api_exception, raises
from .test_rest_framework import Envelope
from .test_transactions import END_SESSION, end_session
from .ways import Reply, every_framework, function, viewset

__all__ = ["heard"]

pytestmark = pytest.mark.usefixtures("committed")

_numbers = itertools.count(1)


@pytest.fixture(autouse=True)
def own_registry():
    sweeping.load_operations()  # A sweep would import them only once, and this would forget them.
    with patch.dict(registry):
        yield
    assert current_claim.get() is None


class Outside:
    """Another system, and each key that it was sent."""

    def __init__(self):
        self.keys = []
        self.answers = []

    def send(self, key):
        self.keys.append(key)
        answer = self.answers.pop(0) if self.answers else {"id": "c-1"}
        if isinstance(answer, BaseException):
            raise answer
        return answer


@pytest.fixture
def outside():
    return Outside()


@pytest.fixture
def pay(outside):
    return payment(outside)


def payment(outside, **how):
    """Reserve, authorise, record: two effects, and one elsewhere."""

    def pay(op, *, amount):
        op.phase("reserve", lambda: effect("reserved").pk and None)
        try:
            charge = op.call("authorise", outside.send)
        except Declined as declined:
            result = declined.result
            return op.finish(lambda: {"declined": result, "effect": str(effect("declined").memo)}, status=402)
        return op.finish(lambda: {"charge": charge, "amount": amount, "memo": effect("recorded").memo})

    how = {"downstream_takes_keys": True} | how
    return operation(f"scenarios.pay.{next(_numbers)}", **how)(pay)


def three_lines(pay):
    """What a view has to do with an operation."""

    def handler(call):
        answer = pay(amount=call.data["amount"])
        return Reply(answer.status, answer.data)

    return handler


def put_up(site, way, handler, **policy):
    handling = Handling(handler)
    site.add(way(handling, {"mode": IdempotencyMode.PHASED} | policy))
    return handling


def lapse():
    keys = IdempotencyKey.objects.filter(state="in_flight")
    assert keys.update(lease_expires_at=timezone.now() - timedelta(hours=1))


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
    assert bytes(IdempotencyKey.objects.get().response_body) == first.content[::-1]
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
    assert IdempotencyKey.objects.get().held_reason == "the operation has begun and was not finished"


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
    assert IdempotencyKey.objects.get().held_reason == type(error).__name__
    assert rows() == 1


def test_a_result_that_cannot_be_kept_is_held_and_says_which(site, outside):
    outside.answers = [{"id": 1, "at": {1}}]
    put_up(site, viewset, three_lines(payment(outside)))
    assert problem(site.send()) == "outcome-unknown"
    assert IdempotencyKey.objects.get().held_reason.startswith("the result of the call 'authorise'.at is a set")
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
    monkeypatch.setattr(claiming, "autodiscover_modules", lambda module: registry.update(modules[module]))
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


# --- in the wrong place ---


def test_two_operations_in_one_view_are_loud_and_the_first_stands(site, pay, outside):
    other = payment(outside)

    def handler(call):
        pay(amount=1)
        return Reply(other(amount=2).status)

    put_up(site, viewset, handler)
    response = site.send()
    assert response.status_code == 500
    with pytest.raises(
        MisusedOperation, match=f"'{other.definition.name}' was called under a key whose operation has finished"
    ):
        raise response.exc_info[1]
    again = site.send()
    assert (again.status_code, again.json()["amount"]) == (201, 1)
    assert (rows(), len(outside.keys)) == (2, 1)


def test_in_a_view_in_another_mode_an_operation_is_a_mistake(site, pay, outside):
    put_up(site, viewset, three_lines(pay), mode=IdempotencyMode.LEASED)
    response = site.send()
    assert response.status_code == 500
    with pytest.raises(MisusedOperation, match="called outside a view in PHASED mode"):
        raise response.exc_info[1]
    assert (records(), outside.keys) == (0, [])


@pytest.mark.parametrize(("way", "user"), [(viewset, "ann"), (function, None)], ids=["somebody", "nobody"])
def test_a_request_without_a_key_is_protected_from_everything_but_its_repetition(site, way, pay, outside, user):
    """As while clients are asked to send keys: required=False."""
    outside.answers = [TimeoutError()]
    put_up(site, way, three_lines(pay), required=False)
    lost = site.send(key=None, user=user)
    assert (lost.status_code, problem(lost), lost.get("Retry-After")) == (503, "outcome-unknown", None)
    assert lost.json()["detail"].startswith("Do not repeat")
    lapse()
    assert [swept.outcome for swept in sweeping.sweep("default", limit=5)] == [SweepOutcome.FINISHED]
    assert rows() == 2
    again = site.send(key=None, user=user)
    assert (again.status_code, again.json()["amount"]) == (201, "1.10")
    assert REPLAYED not in again.headers
    assert (rows(), len(set(outside.keys))) == (4, 2)


def time_out(amount):
    raise OperationalError from QueryCanceled()


def break_transaction(amount):
    transaction.set_rollback(True)


@pytest.mark.wide
@pytest.mark.parametrize("fail", [time_out, break_transaction])
def test_a_function_that_fails_after_the_operation_invites_a_retry_only_with_a_key(site, pay, heard, fail):
    add_points = once(key="{amount}")(fail)

    def handler(call):
        pay(amount=call.data["amount"])
        add_points(call.data["amount"])

    put_up(site, viewset, handler, required=False)
    keyless, keyed = site.send(key=None), site.send()
    assert (problem(keyless), keyless.get("Retry-After")) == ("outcome-unknown", None)
    assert (problem(keyed), keyed.get("Retry-After")) == ("outcome-unknown", "1")
    assert (site.send().status_code, rows()) == (201, 4)
    assert heard.take().count("unavailable") == (2 if fail is time_out else 0), "only the function counts so"


@pytest.mark.wide
def test_a_lasting_refusal_of_a_function_after_the_operation_is_left_to_the_project(site, pay):
    add_points = once(key=lambda amount: "the same", name="scenarios.add_other_points")(lambda amount: None)
    add_points("of another payment")

    def handler(call):
        pay(amount=call.data["amount"])
        add_points(call.data["amount"])

    put_up(site, function, handler)
    assert site.send().exc_info[0] is KeyReused


def test_another_operation_in_the_place_of_the_one_that_has_begun_is_for_a_person(site, pay, outside):
    outside.answers = [TimeoutError()]
    today = [pay, payment(outside)]

    def handler(call):
        return three_lines(today.pop(0))(call)

    put_up(site, viewset, handler)
    assert site.send().status_code == 503
    lapse()
    response = site.send()
    assert (response.status_code, problem(response)) == (503, "outcome-unknown")
    held = IdempotencyKey.objects.get()
    assert held.held_reason.startswith(f"The key belongs to the operation {pay.definition.name!r}, not ")
    assert held.sweep_after == NEVER
    assert len(outside.keys) == 1


def test_an_operation_with_a_key_of_its_own_runs_beside(site, pay, outside):
    """And the view's own key is the view's again afterwards."""
    other = payment(outside)

    def handler(call):
        run_once(other, scope="beside", key="b", parameters={"amount": 2})
        with pytest.raises(NotStorable):
            run_once(other, scope="beside", key="c", parameters={"amount": {2}})
        return three_lines(pay)(call)

    put_up(site, viewset, handler)
    assert site.send().json()["amount"] == "1.10"
    assert records("sealed") == 2


def test_fingerprint_rules_of_an_operation_that_its_view_does_not_know_are_refused(site, outside):
    put_up(site, viewset, three_lines(payment(outside, fingerprint=FingerprintRules(headers=["X-Account"]))))
    with pytest.raises(MisusedOperation, match="different values of fingerprint"):
        raise site.send().exc_info[1]
    assert (records(), outside.keys) == (0, [])


TERMS = {"body_codec": BodyCodec(pack=b64encode, unpack=b64decode), "retention": timedelta(days=3)}
OTHER_TERMS = {"body_codec": BodyCodec(pack=b32encode, unpack=b32decode), "retention": timedelta(days=2)}


@pytest.mark.parametrize("way", [viewset, function])
@pytest.mark.parametrize("is_swept", [False, True])
@pytest.mark.parametrize(("of_view", "of_operation"), [(TERMS, {}), ({}, TERMS), (TERMS, OTHER_TERMS)])
def test_one_declaration_of_codec_and_retention_is_enough(site, outside, way, is_swept, of_view, of_operation):
    outside.answers = [TimeoutError()] if is_swept else []
    put_up(site, way, three_lines(payment(outside, **of_operation)), **of_view)
    assert site.send().status_code == (503 if is_swept else 201)
    if is_swept:
        lapse()
        assert [swept.reason for swept in sweeping.sweep("default", limit=5)] == [""]
    replay, record = site.send(), IdempotencyKey.objects.get()
    assert (replay.json()["amount"], replay.content) == ("1.10", b64decode(record.response_body))
    assert round((record.expires_at - timezone.now()) / timedelta(days=1)) == 3


def test_a_sweeper_that_cannot_find_the_codec_of_the_view_sends_and_stores_nothing(site, pay, outside, settings):
    outside.answers = [TimeoutError()]
    put_up(site, viewset, three_lines(pay), **TERMS)
    site.send()
    lapse()
    settings.ROOT_URLCONF = None
    (swept,) = sweeping.sweep("default", limit=5)
    assert "set it on the operation" in swept.reason
    assert (swept.outcome, records("sealed"), len(outside.keys)) == (SweepOutcome.POSTPONED, 0, 1)


def test_a_client_gets_decimals_of_an_operation_as_text(site, pay, outside):
    outside.answers = [{"fee": Decimal("0.30")}]
    put_up(site, viewset, lambda call: Reply(201, pay(amount=Decimal("1.10")).data))
    first = site.send()
    assert (first.status_code, first.json()["charge"], first.json()["amount"]) == (201, {"fee": "0.30"}, "1.10")
    assert site.send().content == first.content


def test_an_operation_for_another_database_than_the_views_is_refused(site, outside, other):
    """Its phases would commit there, and be recorded here."""
    put_up(site, viewset, three_lines(payment(outside, using=other)))
    assert "uses 'other', but its view keeps keys on 'default'" in str(site.send().exc_info[1])
    assert (records(), outside.keys) == (0, [])


def test_an_operation_for_the_same_database_is_accepted(site, outside):
    put_up(site, viewset, three_lines(payment(outside, using=lambda scope: "default")))
    assert site.send().status_code == 201


# --- transactions ---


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


def test_atomic_requests_of_another_database_as_well(site, pay, other, in_atomic_requests):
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
def test_that_answer_drops_the_headers_by_which_the_refusal_asked_for_a_retry(site, pay, refusal, header):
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
def test_also_if_the_context_of_the_renderer_needs_what_the_handler_would_have_set(site, pay):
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
