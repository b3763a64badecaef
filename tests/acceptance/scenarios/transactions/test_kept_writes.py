"""After a 4xx, those writes stay that would stay without a key, and the refusal is recorded with them."""

import gc
import weakref

import pytest
from django.contrib.auth.models import Group, Permission
from django.contrib.sessions.models import Session
from django.db import IntegrityError, OperationalError, connection, transaction
from django.http import Http404, HttpResponse
from django.test.utils import CaptureQueriesContext
from rest_framework.exceptions import ValidationError
from rest_framework.response import Response
from rest_framework.views import APIView, exception_handler

from django_idempotency import IdempotencyPolicy, OutcomeRules
from django_idempotency.claims.base import find_current_claim
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_header
from django_idempotency.webhooks import webhook_policy
from tests.acceptance.scenarios.kinds_of_write import READS, list_writes, prepare_rows, read_rows, stored_routines
from tests.acceptance.scenarios.rest_framework_helpers import rest_settings
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, records, rows
from tests.acceptance.scenarios.table import answers, api_exception, raises
from tests.acceptance.scenarios.ways import REST, WAYS, Reply, function, viewset

pytestmark = pytest.mark.usefixtures("committed")
wide = pytest.mark.wide


def refuses_after(*steps, status=400):
    def handle(call):
        for step in steps:
            step()
        return Reply(status, {"entered": handling.entered})

    handling = Handling(handle)
    return handling


def assert_retry_is_replayed(site):
    first = site.send()
    assert_replays(site.send(), first)


def test_a_count_of_wrong_codes_stays_and_a_retry_does_not_count_again(site, mode, case):
    for name, way in WAYS.items():
        with case(name):
            site.add(way(refuses_after(effect), {"mode": mode}))
            first = site.send("one")
            assert_replays(site.send("one"), first)
            assert (first.status_code, site.send("two").status_code, rows()) == (400, 400, 2)
            assert connection.execute_wrappers == []


def test_each_kind_of_write_stays_and_records_the_refusal(site, mode, case):
    with stored_routines():
        for name, write in list_writes().items():
            with case(name):
                prepare_rows()
                before = read_rows()
                site.add(viewset(refuses_after(lambda write=write: write("new")), {"mode": mode}))
                first, after = site.send(), read_rows()
                assert after != before
                assert_replays(site.send(), first)
                assert read_rows() == after


def test_a_refusal_without_a_write_releases_the_key(site, mode, case):
    prepare_rows()
    for name, read in READS.items():
        with case(name):
            handling = refuses_after(read)
            site.add(viewset(handling, {"mode": mode}))
            assert [site.send().status_code for _ in range(2)] == [400, 400]
            assert (handling.entered, records()) == (2, 0)


@wide
@pytest.mark.parametrize("is_connected", [False, True])
def test_a_write_to_another_database_records_the_refusal(site, other, is_connected):
    if is_connected:
        Group.objects.using(other).exists()
    site.add(viewset(refuses_after(lambda: Group.objects.using(other).create(name="new")), {}))
    assert_retry_is_replayed(site)


@wide
def test_a_read_from_another_database_does_not(site, other):
    site.add(viewset(refuses_after(Group.objects.using(other).count), {}))
    assert (site.send().status_code, records()) == (400, 0)


@pytest.mark.parametrize("status", [412, 428])
def test_a_failed_precondition_rolls_back(site, mode, status):
    site.add(viewset(refuses_after(effect, status=status), {"mode": mode}))
    assert (site.send().status_code, rows(), records()) == (status, 0, 0)


@pytest.mark.parametrize("rules", [{}, {"outcomes": OutcomeRules()}], ids=["its own rules", "other rules"])
def test_the_failure_of_a_webhook_rolls_back(site, rules):
    policy = webhook_policy("bank", key=from_header("Idempotency-Key"), verify=lambda request: True, **rules)

    @idempotent_view(policy, endpoint="events")
    def receive(request):
        effect()
        return HttpResponse(status=400)

    site.add(receive)
    assert (site.send().status_code, rows(), records()) == (400, 0, 0)


def test_a_429_after_a_write_is_recorded(site):
    site.add(viewset(Handling(answers(429, {"Retry-After": "1"})), {}))
    assert_retry_is_replayed(site)
    assert rows() == 1


@wide
def test_a_refusal_after_an_error_in_the_views_own_block_keeps_the_earlier_write(site, mode):
    def catch_error():
        with pytest.raises(Exception, match="no_such"), transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("SELECT no_such_column FROM auth_group")

    site.add(viewset(refuses_after(effect, catch_error, status=409), {"mode": mode}))
    assert_retry_is_replayed(site)
    assert rows() == 1


class TestIncidentalWrites:
    """They stay, but the same request runs again."""

    @wide
    def test_a_session_that_the_view_saves(self, site, settings, mode):
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"

        def count(call):
            session = call.request.session
            session["guesses"] = session.get("guesses", 0) + 1
            session.save()
            session.modified = False
            return Reply(403)

        site.add(function(count, {"mode": mode}))
        assert [site.send().status_code for _ in range(2)] == [403, 403]
        assert (Session.objects.get().get_decoded()["guesses"], records()) == (2, 0)

    @wide
    def test_the_record_of_a_function(self, site, mode):
        mailed = []
        mail = once(key="{to}", name=f"tests.kept_writes.{mode.value}")(lambda to: mailed.append(to))  # noqa: PLW0108
        handling = refuses_after(lambda: mail("ann"))
        site.add(viewset(handling, {"mode": mode}))
        assert [site.send().status_code for _ in range(2)] == [400, 400]
        assert (handling.entered, mailed) == (2, ["ann"])

    def test_a_log_that_the_framework_writes_after_the_handler(self, site, mode):
        def finalize_response(self, *args, **kwargs):
            effect("a log of the request")
            return APIView.finalize_response(self, *args, **kwargs)

        handling = refuses_after()
        site.add(viewset(handling, {"mode": mode}, finalize_response=finalize_response))
        assert [site.send().status_code for _ in range(2)] == [400, 400]
        assert (handling.entered, rows(), records()) == (2, 2, 0)


def log_and_handle(exc, context):
    response = exception_handler(exc, context)
    effect("a log of the error")
    return response


class TestRaisedRefusals:
    @wide
    def test_non_atomic_requests_keeps_the_writes(self, site, settings, in_atomic_requests, mode):
        in_atomic_requests()
        rest_settings(settings, EXCEPTION_HANDLER=log_and_handle)
        site.add(transaction.non_atomic_requests(viewset(Handling(raises(ValidationError)), {"mode": mode})))
        assert [site.send().status_code for _ in range(2)] == [400, 400]
        assert rows() == 2

    @wide
    def test_an_exception_handler_that_does_not_roll_back_keeps_them(self, site, settings, in_atomic_requests):
        in_atomic_requests()
        rest_settings(settings, EXCEPTION_HANDLER=lambda exc, context: Response(status=400))
        site.add(viewset(Handling(raises(ValueError)), {"required": False}))
        assert [site.send(key).status_code for key in (None, "key", "key")] == [400] * 3
        assert rows() == 2

    @pytest.mark.parametrize("saves", [True, False])
    def test_the_traceback_is_logged_if_the_rollback_takes_its_row(self, site, settings, caplog, mode, saves):
        def answer(exc, context):
            return Response({"report": effect(repr(exc)).pk if saves else None}, status=500)

        rest_settings(settings, EXCEPTION_HANDLER=answer)
        site.add(viewset(Handling(raises(ZeroDivisionError)), {"mode": mode}))
        assert (site.send().status_code, rows()) == (500, 0)
        assert [each.exc_info[0] for each in caplog.records if each.exc_info] == [ZeroDivisionError] * saves

    def test_an_exception_handler_that_makes_up_for_a_crash_keeps_its_write(self, site, settings, mode):
        rest_settings(settings, EXCEPTION_HANDLER=lambda exc, context: Response(str(effect().pk), status=201))
        site.add(viewset(Handling(lambda call: Group.objects.get()), {"mode": mode}))
        assert_retry_is_replayed(site)
        assert rows() == 1

    def test_atomic_on_the_handler_brings_the_rollback_back_and_a_402_stays_recorded(self, site, mode):
        class Debits(IdempotencyMixin, APIView):
            @transaction.atomic
            def post(self, request):
                effect()
                raise api_exception(402)

        site.add(Debits.as_view(idempotency_policy=IdempotencyPolicy(mode=mode)))
        assert_retry_is_replayed(site)
        assert rows() == 0

    @pytest.mark.parametrize("by_setting", [False, True])
    def test_rollback_on_exception_brings_it_back_in_every_kind_of_view(self, site, case, settings, mode, by_setting):
        settings.IDEMPOTENCY = {"ROLLBACK_ON_EXCEPTION": by_setting}
        policy = {"mode": mode} | ({} if by_setting else {"rollback_on_exception": True})
        for name, way in WAYS.items():
            with case(name):
                site.add(way(Handling(raises(Http404), answers(400)), policy))
                assert (site.send().status_code, rows(), records()) == (404, 0, 0)
                assert (site.send().status_code, rows()) == (400, 1), "a returned refusal keeps its writes"
        for name, way in REST.items():
            with case(f"a 402 in {name}"):
                site.add(way(Handling(raises(lambda: api_exception(402))), policy))
                assert_retry_is_replayed(site)
                assert rows() == 0


class CrashLog:
    calls = 0
    writes = False

    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        return self.get_response(request)

    def process_exception(self, request, exception):
        CrashLog.calls += 1
        if self.writes:
            Group.objects.create(name="crash")
        else:
            with transaction.atomic():  # A write that it takes back is no reason for a second call.
                Group.objects.create(name="undone")
                transaction.set_rollback(True)


@wide
@pytest.mark.parametrize("writes", [False, True])
def test_a_middleware_notes_a_crash_once(site, settings, monkeypatch, writes):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.CrashLog"]
    monkeypatch.setattr(CrashLog, "calls", 0)
    monkeypatch.setattr(CrashLog, "writes", writes)
    site.add(function(Handling(raises(RuntimeError)), {}))
    assert (site.send().status_code, rows(), records()) == (500, 0, 0)
    assert (Group.objects.count() if writes else CrashLog.calls) == 1


def refuse_integrity_errors(exc, context):
    if isinstance(exc, IntegrityError):
        return Response({"detail": "no such parent"}, status=400)
    return exception_handler(exc, context)


def test_a_missing_parent_gets_the_answer_of_the_projects_exception_handler(site, case, settings, mode, caplog):
    def refer_to_nothing(call):
        Permission.objects.create(content_type_id=987_654, codename="nothing")
        return Reply(201)

    rest_settings(settings, EXCEPTION_HANDLER=refuse_integrity_errors)
    for name, way in REST.items():
        with case(name):
            site.add(way(Handling(refer_to_nothing, refer_to_nothing, answers()), {"mode": mode, "required": False}))
            without_key, with_key = site.send(None), site.send()
            assert (with_key.status_code, with_key.content) == (400, without_key.content)
            assert dict(with_key.items()) == dict(without_key.items())
            assert site.send(body={"parent": 1}).status_code == 201
    assert "check_constraints" not in caplog.text


@wide
@pytest.mark.skipif(connection.vendor == "sqlite", reason="the view holds the only lock, and waits for none")
def test_a_time_out_outside_the_views_own_block_releases_the_key(site, mode):
    def time_out():
        with pytest.raises(OperationalError), connection.cursor() as cursor:
            cursor.execute(TIME_OUT[connection.vendor])

    site.add(viewset(refuses_after(effect, time_out, status=409), {"mode": mode}))
    assert (site.send().status_code, rows(), records()) == (409, 0, 0)


TIME_OUT = {
    "postgresql": "SET LOCAL statement_timeout = 1; SELECT pg_sleep(5)",
    "mysql": "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205",
}


@wide
def test_watching_the_writes_costs_a_success_no_query(site, mode):
    site.add(viewset(Handling(answers()), {"mode": mode}))
    with CaptureQueriesContext(connection) as queries:
        assert site.send().status_code == 201
    assert not [each for each in queries if "pg_locks" in each["sql"] or "information_schema" in each["sql"]]


@wide
@pytest.mark.parametrize("status", [201, 400])
def test_a_claim_is_freed_without_the_garbage_collector(site, mode, status):
    claims = []
    site.add(
        function(
            refuses_after(effect, lambda: claims.append(weakref.ref(find_current_claim())), status=status),
            {"mode": mode},
        )
    )
    gc.disable()
    try:
        site.send()
        assert claims[0]() is None
    finally:
        gc.enable()
