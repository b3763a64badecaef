"""With a new key, a project does what it does without this package. Its retry repeats nothing of the handler.

``DIFFERENCES`` has the exceptions. ``PROJECTS=2000`` plays more projects, and ``PROJECTS=17:18`` only the seed 17.
"""

import os
import sys
from collections import Counter
from dataclasses import dataclass

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, User
from django.contrib.messages import get_messages
from django.core import mail
from django.test import AsyncClient, Client

from .allowed_differences import DIFFERENCES, LASTING, find_excused
from .generated_surroundings import OF_HANDLER, Project
from .generated_views import take_tasks
from .kinds_of_write import read_rows
from .site import KEY, REPLAYED
from .surroundings import rest_exception_handler
from tests.support.repository.releases import ROOT

QUICK = range(12)
MANY = range(*map(int, os.environ.get("PROJECTS", "12:300").split(":")))

Middleware = None
"""That of the project which is played, because the settings name it by its path."""


@dataclass
class Outcome:
    answer: tuple
    traces: Counter
    is_replay: bool

    @property
    def status(self):
        return self.answer[0]


class Stage:
    def __init__(self, site, settings, worker, monkeypatch):
        self.site, self.settings, self.worker, self.monkeypatch = site, settings, worker, monkeypatch
        self.cookies = site.client("ann").cookies
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.Middleware"]

    def put_up(self, project, *, is_protected):
        self.project = project
        self.site.begin_again()
        User.objects.filter(username="new").delete()
        self.site.add(project.build(is_protected=is_protected))
        for status in (400, 403, 404, 500):
            setattr(self.site, f"handler{status}", project.error_views.get(f"handler{status}"))
        self.monkeypatch.setattr(sys.modules[__name__], "Middleware", project.middleware)
        handler = rest_exception_handler(project.traces, project.wraps_errors)
        self.settings.REST_FRAMEWORK = {**self.settings.REST_FRAMEWORK, "EXCEPTION_HANDLER": handler}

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
        traces.update(("message", each.message) for each in get_messages(request))
        # The scope reads the session, so Django adds Cookie to Vary. Expires is the time of the request.
        headers = {name: value for name, value in response.items() if name not in (REPLAYED, "Expires", "Vary")}
        return Outcome((response.status_code, response.content, headers), traces, REPLAYED in response)


@pytest.fixture
def play(committed, site, settings, worker, monkeypatch, subtests, in_atomic_requests):
    @worker.app.task(name="tests.note", shared=False)
    def task(label):
        pass

    def play(seeds):
        stage = Stage(site, settings, worker, monkeypatch)
        for seed in seeds:
            project = Project(seed, task)
            with subtests.test(f"{seed}: {project}"):
                in_atomic_requests(project.atomic_requests)
                compare(project, stage)

    return play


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
        assert first.answer[2].items() <= retry.answer[2].items()


def test_a_key_changes_nothing_around_a_handler(play):
    play(QUICK)


@pytest.mark.wide
@pytest.mark.timeout(1800)
def test_a_key_changes_nothing_around_the_handlers_of_many_projects(play):
    play(MANY)


def test_the_manual_states_each_allowed_difference():
    for each in DIFFERENCES:
        text = " ".join((ROOT / "docs" / each.page).read_text().split())
        assert each.sentence in text
