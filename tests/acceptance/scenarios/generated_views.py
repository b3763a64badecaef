"""Each seed makes a view that writes, reads and queues tasks, and then answers or refuses."""

import os
import queue
import random
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from django.contrib.auth.models import Group
from django.core.exceptions import BadRequest, PermissionDenied, SuspiciousOperation
from django.db import DatabaseError, IntegrityError, transaction
from django.http import Http404, HttpResponse
from rest_framework import exceptions

from tests.support.sites.modes import TRANSACTIONAL

from .kinds_of_write import FAILING_WRITES, READS, execute, list_writes, unique
from .table import api_exception
from .ways import PLAIN, WAYS, Reply

VIEWS = int(os.environ.get("VIEWS", "40"))
SECOND = "second"


class Refused(Exception):
    pass


class RefusingMiddleware:
    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        return self.get_response(request)

    def process_exception(self, request, exception):
        return HttpResponse("no status", status=400) if isinstance(exception, Refused) else None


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
        makers = self.list_makers() + self.list_failing_makers()
        for position in range(self.random.randint(0, 4)):
            self.view.steps.append(self.random.choice(makers)(f"step{position}"))
        self.view.steps.append(self.end())

    def list_makers(self):
        return [self.write] * 3 + [self.read, self.queue, self.queue, self.hook, self.undone_block, self.alert]

    def list_failing_makers(self):
        """Under ATOMIC_REQUESTS, a failed write breaks the transaction without a key too."""
        return [] if self.atomic_requests else [self.failed_write] * 5

    def failed_write(self, _):
        write = self.choose(FAILING_WRITES)

        def step():
            with suppress(DatabaseError, LookupError, UnicodeError):
                write()
                raise AssertionError("The write has not failed.")

        return step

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


class World:
    """What other systems get from a view, and which rows they can see at that moment."""

    has_failed_query = False

    def __init__(self, onlooker):
        self._onlooker, self._events = onlooker, []

    def watch(self, view):
        def watched(call):
            self._events.append("the view runs")
            self.has_failed_query = False
            return view(call)

        return watched

    def note(self, event):
        with self._onlooker.cursor() as cursor:
            cursor.execute("SELECT name FROM auth_group")
            self._events.append((event, Counter(name.split()[0] for (name,) in cursor.fetchall())))

    def take_events(self):
        events, self._events = self._events, []
        return events


class UnreviewedGenerator(Generator):
    """Its views also do what a transaction around them would change, and may fail."""

    def __init__(self, seed, task, world):
        self.world = world
        super().__init__(seed, task)
        self.atomic_aliases = self.random.choice([["default"], ["default", SECOND]]) if self.atomic_requests else []

    def list_makers(self):
        more = [self.call, self.locked_write, self.caught_error, self.second_database]
        return super().list_makers() + more * 2

    def list_failing_makers(self):
        return []  # It has caught_error(), also under ATOMIC_REQUESTS.

    def call(self, label):
        self.view.names.append("outside call")
        return partial(self.world.note, f"{label} calls")

    def locked_write(self, label):
        write = self.write(label)
        self.view.names.append("(under an outside lock)")

        def step():
            self.world.note(f"{label} locks")
            try:
                write()
            finally:
                self.world.note(f"{label} unlocks")  # The next holder of the lock decides by what it sees now.

        return step

    def caught_error(self, _):
        """Without a block of its own, which only a view in autocommit can afford."""

        def duplicate():
            with suppress(IntegrityError):
                Group.objects.create(name=Group.objects.filter(name__startswith="count").get().name)

        def missing_table():
            try:
                execute("SELECT 1 FROM no_such_table")
            except DatabaseError:
                self.world.has_failed_query = True

        return self.choose({"caught duplicate": duplicate, "caught failed query": missing_table})

    def second_database(self, label):
        groups = Group.objects.using

        def write():
            groups(SECOND).create(name=unique(label))

        def undo():
            with suppress(Refused), transaction.atomic(using=SECOND):
                write()
                raise Refused

        return self.choose({"second: write": write, "second: undone": undo, "second: read": groups(SECOND).count})

    def end(self):
        if self.random.random() < 0.55:
            return super().end()
        later = {"Retry-After": "1"}
        ends = {f"returns {status}": partial(Reply, status, {}) for status in (412, 428, 500, 502, 503)}
        ends |= {f"returns {status} {later}": partial(Reply, status, {}, later) for status in (500, 503)}
        ends["returns 503 for a minute"] = partial(Reply, 503, {}, {"Retry-After": "60"})
        errors = {"RuntimeError": RuntimeError, "TimeoutError": TimeoutError}
        if self.way not in PLAIN:
            errors |= {f"APIException {status}": partial(api_exception, status) for status in (500, 503)}
        ends |= {f"raises {name}": partial(fail, error) for name, error in errors.items()}
        ends["fails in a query"] = partial(execute, "SELECT 1 FROM no_such_table")
        return self.choose(ends)


def fail(error):
    raise error()


def take_tasks(worker):
    labels = Counter()
    with suppress(queue.Empty):
        while True:
            (label,), _, _ = worker.next().payload
            labels[label] += 1
    return labels
