"""One line for each decision, with the record's id, and nothing about anybody."""

import logging
import re

import pytest
from django.db import connection
from django.http import HttpResponse
from django.utils.log import AdminEmailHandler
from django.views.debug import SafeExceptionReporterFilter
from django.views.decorators.debug import sensitive_post_parameters

from django_idempotency import OutcomeRules
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from tests.acceptance.scenarios.site import Handling
from tests.acceptance.scenarios.table import (
    answers,
    api_exception,
    catches_integrity_error,
    raises,
    swallows_database_error,
)
from tests.acceptance.scenarios.ways import Reply, every_framework, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

KEY = "key-of-ann-4711"
FORM = "application/x-www-form-urlencoded"
BODY = {"card": "4111-1111-1111-1111"}


@pytest.fixture
def lines(caplog):
    """What was logged since the last look, as it would be written."""
    caplog.set_level(logging.INFO, logger="django_idempotency")
    formatter = logging.Formatter("%(levelname)s %(message)s")

    def take():
        taken = [formatter.format(record) for record in caplog.records if record.name == "django_idempotency"]
        caplog.clear()
        return taken

    return take


def assert_about_nobody(lines):
    for line in lines:
        # Where there is no record, the operation is named: it is the project's, and a name of views here.
        line = re.sub(r"^INFO A request to tests\.acceptance\.scenarios\.\S+:POST is", "", line)  # noqa: PLW2901
        # The warning of undone writes names its view too.
        line = re.sub(r"^WARNING tests\.acceptance\.scenarios\.\S+:POST has returned", "", line)  # noqa: PLW2901
        for personal in (KEY, "4111-1111", "ann", "auth.user", "things", "Things", "127.0.0.1"):
            assert personal not in line, line


def test_a_line_for_each_decision(site, lines, mode):
    site.add(viewset(Handling(answers()), {"mode": mode}))
    site.client("ann")

    site.send(KEY, BODY)
    record = str(IdempotencyKey.objects.get().pk)
    assert lines() == [f"INFO {record} is sealed with 201."]
    site.send(KEY, BODY)
    assert lines() == [f"INFO {record} is replayed."]
    site.send(KEY, {"other": 1})
    (refused,) = lines()
    assert refused.startswith(f"INFO {record} is refused")


def test_a_release_says_so(site, lines):
    site.add(viewset(Handling(lambda call: Reply(400), lambda call: Reply(500)), {}))
    for _ in range(2):
        site.send(KEY, BODY)
        (released,) = lines()
        assert re.fullmatch(r"INFO [0-9a-f-]{36} is released\.", released)


def test_no_line_of_a_success_or_its_replay_is_written_in_a_transaction(site, lines, mode, caplog, monkeypatch):
    """A handler that writes to the database would hold its lock, and a connection, while others wait for both."""
    in_transaction = []
    monkeypatch.setattr(caplog.handler, "emit", lambda record: in_transaction.append(connection.in_atomic_block))
    site.add(viewset(Handling(answers()), {"mode": mode}))
    assert (site.send().status_code, site.send().status_code, in_transaction) == (201, 201, [False, False])


def test_nobody_is_spoken_of(site, lines, case, mode):
    for name, behave in {
        "success": answers(),
        "refusal": answers(400),
        "swallowed error": swallows_database_error(201),
        "conflict": catches_integrity_error(409),
        "decline": raises(lambda: api_exception(402)),
        "failure": raises(RuntimeError),
    }.items():
        with case(name):
            site.add(viewset(Handling(behave), {"mode": mode}))
            for body in (BODY, BODY, {"other": 1}):
                site.send(KEY, body)
            for key in ("", KEY * 30, "ann,ann"):
                site.send(key, BODY)
            site.send(KEY, b'{"card": "4111-1111-1111-1111", "card": NaN')
            said = lines()
            assert said
            assert_about_nobody(said)


def test_requests_that_no_key_is_looked_at_for_are_silent(site, lines):
    site.add(viewset(Handling(answers()), {"required": False}))
    site.send(None)
    site.send(method="GET")
    assert lines() == []


def fails(*_):
    raise LookupError("a mistake in the policy")


FAILURES = {"using": {"using": fails}, "outcomes": {"outcomes": OutcomeRules(decide=fails)}, "scope": {"scope": fails}}


@every_framework
def test_reports_of_errors_that_show_local_variables_show_no_body(site, case, way):
    site.client("ann").raise_request_exception = True
    for name, terms in FAILURES.items():
        with case(name):
            site.add(way(Handling(answers()), terms))
            with pytest.raises(LookupError, match="a mistake in the policy") as raised:
                site.send(KEY, BODY)
            ours = [entry for entry in raised.traceback if "django_idempotency" in str(entry.path)]
            assert ours
            for entry in ours:
                for variable, value in entry.frame.f_locals.items():
                    assert "4111-1111" not in repr(value), (entry, variable)


@pytest.mark.full
def test_mails_about_errors_before_the_view_show_no_form(site, settings, monkeypatch, mailoutbox):
    """Only the view says which fields are sensitive."""
    settings.ADMINS = ["ann@example.com"]
    logger = logging.getLogger("django.request")
    monkeypatch.setattr(logger, "disabled", False)
    monkeypatch.setattr(logger, "handlers", [AdminEmailHandler()])

    @sensitive_post_parameters("card")
    def pay(request):
        return HttpResponse(status=500)

    site.add(idempotent_view(endpoint="early", scope=fails)(pay), "early")
    site.add(idempotent_view(endpoint="late")(pay), "late")
    for to in ("/early/", "/late/"):
        assert site.send(to=to, body=b"card=4111-1111&memo=a-memo", content_type=FORM).status_code == 500
    assert [("4111-1111" in mail.body, "a-memo" in mail.body) for mail in mailoutbox] == [(False, False), (False, True)]


def test_reports_about_errors_after_a_replay_show_no_form(site):
    view, shown = idempotent_view(endpoint="pay")(sensitive_post_parameters("card")(lambda request: HttpResponse())), []

    def reporting(request):
        request.sensitive_post_parameters = ["password"]  # as a middleware may do for all views
        response = view(request)
        shown.append(SafeExceptionReporterFilter().get_post_parameters(request)["card"])
        shown.append(SafeExceptionReporterFilter().get_cleansed_multivaluedict(request, request.POST)["card"])
        return response

    site.add(reporting)
    for _ in range(2):
        response = site.send(body=b"card=4111", content_type="application/x-www-form-urlencoded")
    assert shown == [SafeExceptionReporterFilter.cleansed_substitute] * 4
    assert response["Idempotent-Replayed"] == "true"
