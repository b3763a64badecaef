"""Below 500, a request with a new key leaves the rows and tasks of one without a key, and its retry adds none.

Each seed makes a view that writes, reads and queues tasks, and then answers or refuses. ``VIEWS=2000`` plays more.
"""

import os
import queue
import random
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import pytest
from django.contrib.auth.models import Group
from django.core.exceptions import BadRequest, PermissionDenied, SuspiciousOperation
from django.db import IntegrityError, transaction
from django.http import Http404, HttpResponse
from rest_framework import exceptions

from tests.support.sites.modes import TRANSACTIONAL

from .kinds_of_write import READS, list_writes, prepare_rows, read_rows, stored_routines
from .table import api_exception
from .ways import PLAIN, WAYS, Reply

VIEWS = int(os.environ.get("VIEWS", "40"))


class Refused(Exception):
    pass


class RefusingMiddleware:
    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        return self.get_response(request)

    def process_exception(self, request, exception):
        return HttpResponse(status=400) if isinstance(exception, Refused) else None


RETURNED = (200, 201, 303, 400, 401, 402, 403, 404, 409, 422, 423, 429)
RAISED = (Http404, PermissionDenied, BadRequest, SuspiciousOperation, Refused)
RAISED_IN_REST = (exceptions.ValidationError, exceptions.Throttled, exceptions.NotFound, partial(api_exception, 402))


@dataclass
class View:
    """:param may_drop: the tasks that a rollback of the view's own making may drop."""

    steps: list = field(default_factory=list)
    names: list = field(default_factory=list)
    may_drop: set = field(default_factory=set)

    def __call__(self, call):
        for step in self.steps:
            reply = step()
        return reply


class Generator:
    def __init__(self, seed, task):
        self.random, self.task = random.Random(seed), task
        self.way = self.random.choice([*WAYS])
        self.mode = self.random.choice(TRANSACTIONAL)
        self.atomic_requests = self.way != "async_function" and self.random.random() < 0.3
        self.view = View()
        self._queued = set()
        makers = [self.write] * 3 + [self.read, self.queue, self.queue, self.hook, self.undone_block, self.alert]
        for position in range(self.random.randint(0, 4)):
            self.view.steps.append(self.random.choice(makers)(f"step{position}"))
        self.view.steps.append(self.end())

    def choose(self, options):
        name = self.random.choice([*options])
        self.view.names.append(name)
        return options[name]

    def write(self, label):
        return partial(self.choose(list_writes()), label)

    def read(self, _):
        return self.choose(READS)

    def queue(self, label):
        self._queued.add(label)
        ways = {
            "delay": partial(self.task.delay, label),
            "signature": self.task.s(label).apply_async,
            "send_task": partial(self.task.app.send_task, self.task.name, [label]),
        }
        return self.choose(ways)

    def hook(self, label):
        self.view.names.append("on_commit")
        return partial(transaction.on_commit, partial(self.task.delay, label))

    def undone_block(self, label):
        write, send = self.write(label), self.queue(label)
        self.view.names.append("(both undone)")
        self.view.may_drop.add(label)

        def step():
            with suppress(Refused), transaction.atomic():
                write()
                send()
                raise Refused

        return step

    def alert(self, label):
        self.view.names.append("task in except")

        def step():
            try:
                with transaction.atomic():
                    Group.objects.bulk_create([Group(name="twice"), Group(name="twice")])
            except IntegrityError:
                self.task.delay(label)

        return step

    def end(self):
        if self.random.random() < 0.5:
            status = self.random.choice(RETURNED)
            headers = {"Retry-After": "1"} if self.random.random() < 0.2 else {}
            self.view.names.append(f"returns {status} {headers}")
            return partial(Reply, status, {}, headers)
        error = self.random.choice(RAISED if self.way in PLAIN else RAISED + RAISED_IN_REST)
        self.view.names.append(f"raises {error}")
        if self.atomic_requests:
            self.view.may_drop |= self._queued

        def step():
            raise error()

        return step


def take_tasks(worker):
    labels = Counter()
    with suppress(queue.Empty):
        while True:
            (label,), _, _ = worker.next().payload
            labels[label] += 1
    return labels


@pytest.fixture
def routines(committed):
    with stored_routines():
        yield


def test_a_key_changes_neither_rows_nor_tasks_and_a_retry_adds_none(
    routines, site, case, settings, worker, in_atomic_requests
):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.RefusingMiddleware"]

    @worker.app.task(name="tests.note", shared=False)
    def task(label):
        pass

    for seed in range(VIEWS):
        made = Generator(seed, task)
        with case(f"{seed}: {made.way}, {made.mode.name}, ATOMIC_REQUESTS={made.atomic_requests}, {made.view.names}"):
            in_atomic_requests(made.atomic_requests)
            site.add(WAYS[made.way](made.view, {"mode": made.mode, "required": False}))
            prepare_rows()
            take_tasks(worker)
            status, rows, tasks = site.send(None).status_code, read_rows(), take_tasks(worker)
            assert status < 500

            prepare_rows()
            assert (site.send().status_code, read_rows()) == (status, rows)
            with_key = take_tasks(worker)
            assert not with_key - tasks
            assert set(tasks - with_key) <= made.view.may_drop

            assert (site.send().status_code, read_rows(), take_tasks(worker)) == (status, rows, Counter())
