"""Send requests to a generated project, with and without this package, and compare what they leave."""

import sys
from collections import Counter
from dataclasses import dataclass

from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, User
from django.contrib.messages import get_messages
from django.core import mail
from django.test import AsyncClient, Client

from .allowed_differences import LASTING, find_excused
from .generated_surroundings import OF_HANDLER
from .generated_views import take_tasks
from .kinds_of_write import read_rows
from .site import KEY, REPLAYED
from .surroundings import rest_exception_handler

Middleware = None
"""That of the project which is played, because the settings name it by its path."""


@dataclass
class Outcome:
    answer: tuple
    traces: Counter


class Stage:
    def __init__(self, site, settings, worker, monkeypatch):
        self.site, self.worker, self.monkeypatch = site, worker, monkeypatch
        self.cookies = site.client("ann").cookies
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.Middleware"]
        settings.REST_FRAMEWORK = {**settings.REST_FRAMEWORK, "EXCEPTION_HANDLER": self.handle_exception}

    def put_up(self, project, *, is_protected):
        self.project = project
        self.site.begin_again()
        User.objects.filter(username="new").delete()
        self.site.add(project.build(is_protected=is_protected))
        for status in (400, 403, 404, 500):
            setattr(self.site, f"handler{status}", project.error_views.get(f"handler{status}"))
        self.monkeypatch.setattr(sys.modules[__name__], "Middleware", project.middleware)

    def handle_exception(self, error, context):
        project = self.project
        return rest_exception_handler(project.traces, project.wraps_errors, project.answer_to_own)(error, context)

    def send(self, key):
        Group.objects.all().delete()
        take_tasks(self.worker)
        mail.outbox.clear()
        self.project.traces.counted.clear()

        is_asgi = self.project.server == "ASGI"
        client = (AsyncClient if is_asgi else Client)(raise_request_exception=False)
        client.cookies.update(self.cookies)
        post = async_to_sync(client.post) if is_asgi else client.post
        response = post("/things/", {}, content_type="application/json", headers={KEY: key} if key else {})

        request = response.asgi_request if is_asgi else response.wsgi_request
        traces = self.project.traces.counted.copy()
        traces.update(("row", name) for name in read_rows())
        traces.update(("mail", each.subject) for each in mail.outbox)
        traces.update(("task", name) for name in take_tasks(self.worker).elements())
        messages = get_messages(request)
        traces["messages are shown", "on the error page"] = bool(messages.used)
        traces.update(("message", each.message) for each in messages)
        # The scope reads the session, so Django adds Cookie to Vary. Expires is the time of the request.
        headers = {name: value for name, value in response.items() if name not in (REPLAYED, "Expires", "Vary")}
        return Outcome((response.status_code, response.content, headers), traces)


def compare(project, stage):
    stage.put_up(project, is_protected=False)
    oracle = stage.send(None)

    stage.put_up(project, is_protected=True)
    assert_alike(stage.send(None), oracle, project, has_key=False)

    stage.put_up(project, is_protected=True)
    first = stage.send("a-key")
    assert_alike(first, oracle, project, has_key=True)
    assert_repeats_nothing(stage.send("a-key"), first, oracle, project)


def assert_alike(outcome, oracle, project, *, has_key):
    excused = find_excused(project, oracle, has_key=has_key)
    if "answer" not in excused:
        assert outcome.answer == oracle.answer, f"has_key={has_key}"
    missing = {each for each in oracle.traces - outcome.traces if ("missing", *each) not in excused}
    added = {each for each in outcome.traces - oracle.traces if ("added", *each) not in excused}
    assert (missing, added) == (set(), set()), f"missing and added, has_key={has_key}"


def assert_repeats_nothing(retry, first, oracle, project):
    excused = find_excused(project, oracle, has_key=True)
    lasting = [(effect, OF_HANDLER) for effect in LASTING if ("repeated", effect) not in excused]
    assert not [each for each in lasting if retry.traces[each]]
    if retry.traces["run", OF_HANDLER]:
        assert "rerun" in excused
        assert not [each for each in lasting if first.traces[each]]
    if "interrupted" in excused:
        assert b"#interrupted" in retry.answer[1]
    else:
        assert retry.answer[:2] == first.answer[:2]
        assert {name for name, _ in first.answer[2].items() - retry.answer[2].items()} <= excused
