"""AT_MOST_ONCE mode: the view runs as without a key, and the same request never runs again."""

import logging
from datetime import timedelta

import pytest
from celery import Celery
from django.core.exceptions import PermissionDenied
from django.db import OperationalError, connection, transaction
from django.db.models import F
from django.http import Http404, HttpResponse, StreamingHttpResponse
from rest_framework.permissions import BasePermission
from rest_framework.throttling import BaseThrottle

from django_idempotency import BodyCodec, Decision, IdempotencyPolicy, OutcomeRules, PolicyError
from django_idempotency.claims import at_most_once
from django_idempotency.conf import current
from django_idempotency.core.errors import InProgress, OutcomeUnknown
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.outbox import stage
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.scopes import by_user_or_session
from django_idempotency.webhooks import webhook_policy
from tests.acceptance.scenarios.site import BODY, Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.ways import WAYS, Reply, every_framework, function, viewset
from tests.support.processes.memory_worker import Worker
from tests.support.timing.crowds import Crowd
from tests.support.timing.leases import let_leases_lapse

pytestmark = pytest.mark.usefixtures("committed")
wide = pytest.mark.wide

MODE = {"mode": "at_most_once"}
RETRY_AFTER = {"Retry-After": "1"}

app = Celery("at_most_once", broker="memory://", set_as_current=False)
app.conf.task_default_queue = "at_most_once"


@app.task(shared=False)
def notify():
    pass


def ends(outcome, *, writes=False):
    def handle(call):
        if writes:
            effect()
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    return handle


def succeeds(call):
    return Reply(201, {"id": str(effect().pk)})


def serve(site, *does, way=viewset, **policy):
    handling = Handling(*does)
    site.add(way(handling, MODE | policy))
    return handling


def assert_interrupted(response):
    assert (response.status_code, problem(response)) == (500, "interrupted")
    assert "Retry-After" not in response.headers


def in_thread(act, **arguments):
    with Crowd() as crowd:
        return crowd.start(act, **arguments).result(30)


def age_by(duration):
    IdempotencyKey.objects.update(
        claimed_at=F("claimed_at") - duration, lease_expires_at=F("lease_expires_at") - duration
    )


def test_the_view_runs_outside_a_transaction_after_its_claim_and_is_replayed(site, case):
    def handle(call):
        assert (connection.in_atomic_block, records("in_flight")) == (False, 1)
        with transaction.atomic(durable=True):
            return succeeds(call)

    for name, way in WAYS.items():
        with case(name):
            serve(site, handle, way=way)
            first = site.send()
            assert_replays(site.send(), first)
            assert (first.status_code, rows()) == (201, 1)


RELEASE_ALL = {"outcomes": OutcomeRules(decide=lambda *_: Decision.RELEASE)}

# How the first attempt ends, its policy, its status, and what a retry gets.
TABLE = {
    "303 with a rule": (Reply(303, headers={"Location": "/"}), RELEASE_ALL, 303, "replay"),
    "400": (Reply(400), {}, 400, "replay"),
    "402": (Reply(402), {}, 402, "replay"),
    "402 with a rule": (Reply(402), RELEASE_ALL, 402, "replay"),
    "408": (Reply(408), {}, 408, "interrupted"),
    "412": (Reply(412), {}, 412, "replay"),
    "429": (Reply(429, headers=RETRY_AFTER), {}, 429, "replay"),
    "Http404": (Http404(), {}, 404, "replay"),
    "PermissionDenied": (PermissionDenied(), {}, 403, "replay"),
    "500": (Reply(500), {}, 500, "interrupted"),
    "500 with a rule": (Reply(500), RELEASE_ALL, 500, "interrupted"),
    "503 with Retry-After": (Reply(503, headers=RETRY_AFTER), {}, 503, "interrupted"),
    "exception": (KeyError(), {}, 500, "interrupted"),
    "exception with a rule": (KeyError(), RELEASE_ALL, 500, "interrupted"),
    "deadlock": (OperationalError("deadlock detected"), {}, 500, "interrupted"),
    "busy function": (InProgress(), {}, 500, "interrupted"),
}


@every_framework
def test_what_a_retry_gets(site, case, way):
    for name, (outcome, policy, status, expected) in TABLE.items():
        with case(name):
            handling = serve(site, ends(outcome), ends(Reply(201)), way=way, **policy)
            first, again = site.send(), site.send()
            assert (first.status_code, handling.entered) == (status, 1)
            assert first.has_header("Retry-After") == (status in (429, 503))
            if expected == "replay":
                assert (again.status_code, again["Idempotent-Replayed"]) == (status, "true")
                assert "Retry-After" not in again
            else:
                assert_interrupted(again)


@wide
def test_an_interruption_is_one_line_of_the_log_with_its_endpoint_and_cause(site, caplog):
    serve(site, ends(Reply(408)))
    site.send()
    (line,) = [each.getMessage() for each in caplog.records if each.name == "django_idempotency"]
    assert ("ways.Things" in line, "408" in line) == (True, True)


@wide
def test_a_write_in_a_thread_is_not_repeated(site):
    serve(site, lambda call: in_thread(effect) and Reply(400))
    assert ([site.send().status_code for _ in range(2)], rows()) == ([400, 400], 1)


@wide
def test_the_view_has_the_cursors_that_it_has_without_a_key(site):
    """A tracer replaces ``cursor_factory`` for each connection, so a class that is made for each would leak."""

    def look(call):
        return Reply(201, [id(getattr(connection.connection, "cursor_factory", None))])

    serve(site, look, required=False)
    assert site.send().json() == site.send(None).json()
    assert connection.execute_wrappers == []


@wide
@pytest.mark.parametrize("check", ["permission_classes", "throttle_classes"])
def test_what_refuses_before_the_handler_costs_no_key(site, check):
    answers = iter([False, True])

    class Check(BasePermission, BaseThrottle):
        def has_permission(self, request, view):
            return next(answers)

        allow_request = has_permission

    site.add(viewset(succeeds, MODE, **{check: [Check]}))
    assert (site.send().status_code in (403, 429), site.send().status_code) == (True, 201)


def test_a_claim_whose_worker_is_gone_is_interrupted_and_no_sweeper_frees_it(site):
    handling = serve(site, ends(KeyError()), succeeds)
    site.send()
    IdempotencyKey.objects.update(held_reason=None, held_at=None, sweep_after=None)  # as a kill leaves it
    age_by(timedelta(hours=23))
    assert list(sweep("default", limit=10)) == []
    assert_interrupted(site.send())
    assert_interrupted(site.send(body={"amount": "changed"}))
    assert handling.entered == 1


@wide
@pytest.mark.parametrize("sweeps", [False, True])
@pytest.mark.parametrize("mode", ["at_most_once", "atomic", "leased"])
def test_an_interrupted_key_is_free_after_its_retention(site, mode, sweeps):
    serve(site, ends(KeyError()))
    site.send()
    age_by(timedelta(hours=24, seconds=1))
    if sweeps:
        list(sweep("default", limit=0))
        assert records() == 0
    site.urlpatterns.clear()
    serve(site, succeeds, mode=mode)
    first = site.send()
    assert_replays(site.send(), first)
    assert rows() == 1


@wide
@pytest.mark.parametrize("mode", ["atomic", "leased", "phased"])
def test_another_mode_does_not_run_an_interrupted_request(site, mode):
    serve(site, ends(KeyError(), writes=True))
    site.send()
    site.urlpatterns.clear()
    handling = serve(site, succeeds, mode=mode)
    assert_interrupted(site.send())
    assert handling.entered == 0


@wide
def test_a_claim_that_was_taken_over_from_leased_mode_is_interrupted_like_any_other(site):
    serve(site, ends(KeyError()))
    site.send()
    IdempotencyKey.objects.update(mode="leased", held_reason=None, stale_after=None, response_body=None)
    assert site.send().status_code == 500
    age_by(timedelta(hours=1))
    assert list(sweep("default", limit=10)) == []
    assert_interrupted(site.send())
    assert IdempotencyKey.objects.get().attempts == 2


def test_a_refusal_may_be_corrected(site):
    handling = serve(site, ends(Reply(400)), succeeds)
    site.send()
    corrected = site.send(body={"amount": "2"})
    assert_replays(site.send(body={"amount": "2"}), corrected)
    assert (problem(site.send()), handling.entered, records()) == ("key-reused", 2, 1)


@wide
def test_every_request_meets_an_interrupted_correction_even_after_the_refusal_has_expired(site):
    handling = serve(site, ends(Reply(400)), ends(KeyError()))
    site.send()
    site.send(body={"amount": "2"})
    IdempotencyKey.objects.filter(state="sealed").delete()  # as the end of its retention would
    age_by(timedelta(hours=23))
    assert list(sweep("default", limit=10)) == []
    for body in (BODY, {"amount": "2"}, {"amount": "3"}):
        assert_interrupted(site.send(body=body))
    assert handling.entered == 2


@wide
def test_every_request_gets_409_while_a_correction_runs(site):
    def lets_others_try(call):
        sent = [in_thread(site.send, body=body) for body in (BODY, {"amount": "2"}, {"amount": "3"})]
        return Reply(201, [problem(each) for each in sent])

    serve(site, ends(Reply(400)), lets_others_try, duplicates_wait=False)
    site.send()
    assert site.send(body={"amount": "2"}).json() == ["in-progress"] * 3


def test_a_correction_that_is_stopped_before_its_view_does_not_free_the_refused_request(site, monkeypatch):
    def fail(connection):
        raise OutcomeUnknown

    handling = serve(site, ends(Reply(400)), succeeds)
    site.send()
    with monkeypatch.context() as patch:
        patch.setattr(at_most_once, "require_replicated", fail)
        assert problem(site.send(body={"amount": "2"})) == "store-unavailable"
    assert_interrupted(site.send())
    assert handling.entered == 1


@wide
@pytest.mark.parametrize("status", [412, 428])
@pytest.mark.parametrize("header", ["If-Match", "If-None-Match", "If-Unmodified-Since"])
def test_another_precondition_corrects_the_refusal_of_a_precondition(site, header, status):
    handling = serve(site, ends(Reply(status)), ends(Reply(status)), succeeds)
    sent = [site.send(headers={header: tag}) for tag in ("1", "1", "2", "1", "2", "3", "1")]
    assert [each.status_code for each in sent] == [*[status] * 5, 201, 201]
    assert handling.entered == 3


@wide
def test_another_precondition_corrects_no_other_refusal(site):
    handling = serve(site, ends(Reply(400)), ends(Reply(412)), succeeds)
    site.send(headers={"If-Match": "1"})
    assert site.send(headers={"If-Match": "2"}).status_code == 400
    assert site.send(body={"amount": "2"}, headers={"If-Match": "2"}).status_code == 412
    assert (problem(site.send(headers={"If-Match": "3"})), handling.entered) == ("key-reused", 2)


@wide
@every_framework
def test_events_are_sent_as_they_come_and_a_retry_gets_410(site, way):
    made = []

    def events():
        for number in range(2):
            made.append(number)
            yield f"data: {number}\n\n"

    handling = serve(site, lambda call: StreamingHttpResponse(events(), content_type="text/event-stream"), way=way)
    first = site.send()
    assert (made, problem(site.send())) == ([], "response-not-stored")
    assert (first.getvalue(), handling.entered) == (b"data: 0\n\ndata: 1\n\n", 1)


@wide
@pytest.mark.parametrize("error", [Http404(), PermissionDenied()], ids=["404", "403"])
def test_code_around_the_view_sees_its_refusal_as_without_a_key(site, caplog, monkeypatch, error):
    handling = Handling(ends(error))
    view = function(handling, MODE)

    def catches(request):
        try:
            return view(request)
        except type(error):
            return HttpResponse(status=302)

    site.add(catches)
    site.add(view, "bare")
    assert (site.send().status_code, site.send()["Idempotent-Replayed"], handling.entered) == (302, "true", 1)
    caplog.clear()
    monkeypatch.setattr(logging.getLogger("django.request"), "disabled", False)
    site.send("another", to="/bare/")
    assert len([each for each in caplog.records if each.name == "django.request"]) == 1


@wide
def test_a_guest_whose_view_has_flushed_the_session_and_failed_keeps_the_key(site, settings):
    def checks_out(call):
        call.request.session.flush()
        raise KeyError

    settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"
    serve(site, checks_out, way=function, scope=by_user_or_session)
    session = site.client(None).session
    session["cart"] = 7
    session.save()
    assert site.send(user=None).status_code == 500
    assert_interrupted(site.send(user=None))


@wide
def test_an_owner_whose_lease_has_run_out_still_seals(site):
    def is_frozen(call):
        let_leases_lapse()
        return succeeds(call)

    serve(site, is_frozen)
    first = site.send()
    assert_replays(site.send(), first)


def fail_to_pack(body):
    raise RuntimeError


@wide
def test_the_client_gets_the_response_if_it_cannot_be_recorded(site):
    serve(site, succeeds, body_codec=BodyCodec(fail_to_pack, bytes))
    assert site.send().status_code == 201
    assert_interrupted(site.send())
    assert rows() == 1


@wide
def test_the_client_gets_the_response_if_a_person_has_freed_the_key(site):
    def is_released(call):
        IdempotencyKey.objects.all().delete()
        return succeeds(call)

    serve(site, is_released)
    assert (site.send().status_code, rows(), records()) == (201, 1, 0)


@wide
def test_a_view_may_close_its_connection(site):
    def closes(call):
        answer = succeeds(call)
        connection.close()
        return answer

    serve(site, closes)
    first = site.send()
    assert_replays(site.send(), first)


@wide
def test_a_stream_that_fails_is_interrupted(site):
    def chunks():
        yield b"a"
        raise KeyError

    serve(site, lambda call: StreamingHttpResponse(chunks()), way=function)
    assert site.send().status_code == 500
    assert_interrupted(site.send())


@wide
def test_a_retry_of_an_interrupted_request_logs_no_error(site, caplog):
    serve(site, ends(Reply(500)))
    site.send()
    logging.getLogger("django.request").disabled = False
    caplog.clear()
    assert_interrupted(site.send())
    assert [record for record in caplog.records if record.levelno > logging.INFO] == []


@wide
@pytest.mark.parametrize("start", ["delay", "stage"])
def test_a_task_leaves_at_once_and_is_not_sent_again(site, start):
    def refuses(call):
        notify.delay() if start == "delay" else stage(notify)
        assert Worker(app).next() is not None
        return Reply(400)

    handling = serve(site, refuses)
    assert [site.send().status_code for _ in range(2)] == [400, 400]
    assert (handling.entered, StagedTask.objects.count()) == (1, 0)


@wide
def test_a_function_under_once_commits_by_itself(site):
    @once(key="{number}", name="tests.at_most_once.book")
    def book(number):
        effect()

    def fails(call):
        book(1)
        raise KeyError

    serve(site, fails)
    assert [site.send(key).status_code for key in ("one", "another")] == [500, 500]
    assert rows() == 1


@wide
@pytest.mark.parametrize(
    "declare",
    [
        lambda: webhook_policy("shop", verify="elsewhere", **MODE),
        lambda: IdempotencyPolicy(rollback_on_exception=True, **MODE),
        lambda: once(key="{number}", name="tests.at_most_once.refused", **MODE)(lambda number: None),
    ],
    ids=["webhook", "rollback_on_exception", "once"],
)
def test_what_needs_a_rollback_refuses_the_mode(declare):
    with pytest.raises(PolicyError, match="AT_MOST_ONCE"):
        declare()


@wide
def test_the_setting_does_not_give_the_mode_to_what_needs_a_rollback(settings):
    settings.IDEMPOTENCY = {"MODE": "AT_MOST_ONCE"}
    policies = [
        IdempotencyPolicy(),
        webhook_policy("shop", verify="elsewhere"),
        IdempotencyPolicy(rollback_on_exception=True),
    ]
    assert [current().resolve(each).mode for each in policies] == ["at_most_once", "atomic", "atomic"]
