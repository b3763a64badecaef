"""AT_MOST_ONCE mode: the view runs as without a key, and only a request that has done nothing runs again."""

from __future__ import annotations

import logging
from contextlib import suppress
from datetime import timedelta

import pytest
from celery import Celery
from django.contrib.auth.models import Group
from django.core.exceptions import PermissionDenied
from django.db import IntegrityError, OperationalError, connection, transaction
from django.db.models import F
from django.http import Http404, HttpResponse, StreamingHttpResponse
from django.utils.deprecation import MiddlewareMixin
from rest_framework.authentication import SessionAuthentication
from rest_framework.exceptions import ValidationError

from django_idempotency import BodyCodec, Decision, IdempotencyPolicy, OutcomeRules, PolicyError
from django_idempotency.conf import current
from django_idempotency.core.errors import InProgress
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.outbox import stage
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.scopes import by_user_or_session
from django_idempotency.webhooks import webhook_policy
from tests.support.processes.memory_worker import Worker
from tests.support.timing.leases import let_leases_lapse

from .site import Handling, assert_replays, effect, problem, records, rows
from .ways import WAYS, Reply, every_framework, function, viewset

pytestmark = pytest.mark.usefixtures("committed")
wide = pytest.mark.wide
on_postgresql = pytest.mark.skipif(connection.vendor != "postgresql", reason="SET LOCAL is PostgreSQL's")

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

# How the first attempt ends, its policy, and what a retry gets without a write and after one.
TABLE = {
    "400": (Reply(400), {}, "runs", "replay"),
    "402": (Reply(402), {}, "replay", "replay"),
    "412": (Reply(412), {}, "runs", "replay"),
    "429": (Reply(429, headers=RETRY_AFTER), {}, "runs", "replay"),
    "Http404": (Http404(), {}, "runs", "replay"),
    "PermissionDenied": (PermissionDenied(), {}, "runs", "replay"),
    "500": (Reply(500), {}, "interrupted", "interrupted"),
    "502 with Retry-After": (Reply(502, headers=RETRY_AFTER), {}, "interrupted", "interrupted"),
    "503": (Reply(503), {}, "interrupted", "interrupted"),
    "503 with Retry-After": (Reply(503, headers=RETRY_AFTER), {}, "runs", "interrupted"),
    "exception": (KeyError(), {}, "interrupted", "interrupted"),
    "deadlock": (OperationalError("deadlock detected"), {}, "interrupted", "interrupted"),
    "busy function": (InProgress(), {}, "runs", "interrupted"),
    "rule for a 402": (Reply(402), RELEASE_ALL, "runs", "replay"),
    "rule for a 500": (Reply(500), RELEASE_ALL, "runs", "interrupted"),
    "rule for an exception": (KeyError(), RELEASE_ALL, "runs", "interrupted"),
}


@every_framework
@pytest.mark.parametrize("writes", [False, True])
def test_what_a_retry_gets(site, case, way, writes):
    for name, (outcome, policy, *expected) in TABLE.items():
        with case(name):
            handling = serve(site, ends(outcome, writes=writes), ends(Reply(201)), way=way, **policy)
            first, again = site.send(), site.send()
            assert rows() == writes
            if expected[writes] == "runs":
                assert (again.status_code, handling.entered) == (201, 2)
            elif expected[writes] == "replay":
                assert (again.status_code, again["Idempotent-Replayed"]) == (first.status_code, "true")
            else:
                assert_interrupted(again)
                assert handling.entered == 1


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


@wide
@pytest.mark.parametrize("atomic_requests", [False, True])
def test_a_write_that_was_rolled_back_leaves_the_key_free(site, in_atomic_requests, atomic_requests):
    def refuses(call):
        with transaction.atomic():
            effect()
            raise ValidationError("no")

    in_atomic_requests(atomic_requests)
    serve(site, refuses, succeeds)
    assert [site.send().status_code for _ in range(3)] == [400, 201, 201]
    assert rows() == 1


@wide
def test_a_write_stays_known_after_a_later_transaction_is_rolled_back(site):
    def refuses(call):
        with transaction.atomic():
            effect()
        with suppress(IntegrityError), transaction.atomic():
            Group.objects.bulk_create([Group(name="twice"), Group(name="twice")])
        return Reply(400)

    serve(site, refuses)
    first = site.send()
    assert_replays(site.send(), first)
    assert rows() == 1
    assert vars(connection._connections["default"]).keys().isdisjoint({"commit", "rollback"})


@wide
def test_a_commit_whose_answer_is_lost_counts_as_a_write(site, monkeypatch):
    def commit_and_fail(wrapper):
        wrapper.connection.commit()
        raise OperationalError

    def asks_for_retry(call):
        with monkeypatch.context() as patch, suppress(OperationalError):
            patch.setattr(type(connection._connections["default"]), "_commit", commit_and_fail)
            with transaction.atomic():
                effect()
        return Reply(503, headers=RETRY_AFTER)

    serve(site, asks_for_retry)
    assert site.send().status_code == 503
    assert_interrupted(site.send())
    assert rows() == 1


@wide
def test_a_refusal_after_a_write_may_be_corrected_and_stays_if_the_correction_fails(site):
    handling = serve(site, ends(Reply(400), writes=True), succeeds)
    site.send()
    corrected = site.send(body={"amount": "2"})
    assert_replays(site.send(body={"amount": "2"}), corrected)
    assert (handling.entered, records()) == (2, 1)

    site.begin_again()
    handling = serve(site, ends(Reply(400), writes=True), ends(KeyError()))
    refused = site.send()
    site.send(body={"amount": "2"})
    assert_interrupted(site.send(body={"amount": "2"}))
    assert_interrupted(site.send(body={"amount": "3"}))
    assert_replays(site.send(), refused)
    assert handling.entered == 2


class AnswersExceptions(MiddlewareMixin):
    def process_exception(self, request, exception):
        return HttpResponse(status=503, headers=RETRY_AFTER) if str(exception) == "busy" else HttpResponse(status=400)


@wide
@pytest.mark.parametrize(("error", "statuses"), [("timed out", [400, 400]), ("busy", [503, 201])])
def test_an_exception_that_a_middleware_answers_runs_again_only_if_it_asks_for_that(site, settings, error, statuses):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.AnswersExceptions"]
    serve(site, ends(TimeoutError(error)), succeeds, way=function)
    assert [site.send().status_code for _ in range(2)] == statuses


@wide
def test_the_replay_of_a_function_under_once_is_no_write(site):
    @once(key="{number}", name="tests.at_most_once.look_up")
    def look_up(number):
        return number

    serve(site, lambda call: Reply(503, look_up(1), RETRY_AFTER), succeeds)
    assert [site.send().status_code for _ in range(2)] == [503, 201]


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
def test_a_task_leaves_at_once_and_counts_as_a_write(site, start):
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
@on_postgresql
def test_the_tenant_that_the_authentication_has_set_reaches_the_view(site, in_atomic_requests):
    class ChoosesTenant(SessionAuthentication):
        def authenticate(self, request):
            with connection.cursor() as cursor:
                cursor.execute("SET LOCAL app.tenant = 'acme'")
                cursor.execute("SELECT set_config(%s, %s, true)", ["app.plan", "gold"])
            return super().authenticate(request)

    def read_settings():
        with connection.cursor() as cursor:
            cursor.execute("SELECT current_setting('app.tenant', true), current_setting('app.plan', true)")
            return list(cursor.fetchone())

    in_atomic_requests()
    site.add(viewset(lambda call: Reply(201, read_settings()), MODE, authentication_classes=[ChoosesTenant]))
    assert site.send().json() == ["acme", "gold"]
    assert read_settings() == ["", ""]
    assert connection.execute_wrappers == []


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
