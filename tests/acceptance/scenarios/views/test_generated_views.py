"""A request with a new key leaves what one without a key leaves, and its retry adds nothing.

In ATOMIC and LEASED mode, that holds for rows and tasks below 500. In AT_MOST_ONCE mode, it holds for every answer, and
for what other systems see. ``VIEWS=2000`` plays more views.
"""

from collections import Counter
from contextlib import closing
from dataclasses import dataclass

import pytest
from django.contrib.auth.models import Group
from django.db import connection, connections

from django_idempotency import IdempotencyMode
from tests.acceptance.scenarios.generated_views import SECOND, VIEWS, Generator, UnreviewedGenerator, World, take_tasks
from tests.acceptance.scenarios.kinds_of_write import prepare_rows, read_rows, stored_routines
from tests.acceptance.scenarios.site import REPLAYED, problem
from tests.acceptance.scenarios.ways import WAYS
from tests.support.databases.observers import OF_GENERATORS


@pytest.fixture(autouse=True)
def project(committed, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{Generator.__module__}.RefusingMiddleware"]
    with stored_routines():
        yield


@pytest.fixture
def task(worker):
    @worker.app.task(name="tests.note", shared=False)
    def task(label):
        pass

    return task


@pytest.fixture(params=["unobserved", *OF_GENERATORS])
def observed(request, project):
    if request.param not in OF_GENERATORS:
        yield
        return
    if connection.vendor != "postgresql":
        pytest.skip("only on PostgreSQL does a savepoint travel with its write")
    with OF_GENERATORS[request.param]() as seen:
        yield
    assert any(str(sql).startswith("INSERT") for sql in seen)


@pytest.mark.wide
@pytest.mark.usefixtures("observed")
def test_a_key_changes_neither_rows_nor_tasks_and_a_retry_adds_none(site, case, worker, task, in_atomic_requests):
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


@pytest.fixture
def world(project, tmp_path, monkeypatch):
    """The second database is a file, whatever the first one is."""
    entry = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "second.sqlite3")}
    entry["OPTIONS"] = {"init_command": "PRAGMA synchronous = OFF"}
    monkeypatch.setitem(connections.settings, SECOND, connections.configure_settings({"default": entry})["default"])
    with closing(connections[SECOND]) as second, closing(connections.create_connection("default")) as onlooker:
        with second.schema_editor() as editor:
            editor.create_model(Group)
        yield World(onlooker)
    del connections[SECOND]


@dataclass
class Traces:
    """What a request has left."""

    rows: list
    second_rows: list
    tasks: Counter
    outside: list


def describe(response):
    """Without ``Vary``: the scope of a key reads the session, so Django adds ``Cookie`` to it."""
    return response.status_code, response.content, {name: value for name, value in response.items() if name != "Vary"}


@pytest.mark.wide
def test_at_most_once_a_first_attempt_is_as_without_a_key_and_no_retry_runs(
    site, case, worker, task, world, in_atomic_requests
):
    def take_traces():
        second_rows = sorted(Group.objects.using(SECOND).values_list("name", flat=True))
        return Traces(read_rows(), [name.split()[0] for name in second_rows], take_tasks(worker), world.take_events())

    def begin():
        prepare_rows()
        with connections[SECOND].cursor() as cursor:
            cursor.execute("DELETE FROM auth_group")
        connections[SECOND].close()
        return take_traces()

    for seed in range(3 * VIEWS):
        made = UnreviewedGenerator(seed, task, world)
        with case(f"{seed}: {made.way}, ATOMIC_REQUESTS in {made.atomic_aliases}, {made.view.names}"):
            for alias in ("default", SECOND):
                in_atomic_requests(alias in made.atomic_aliases, alias)
            view = world.watch(made.view)
            site.add(WAYS[made.way](view, {"mode": IdempotencyMode.AT_MOST_ONCE, "required": False}))
            begin()
            without_key, traces = site.send(None), take_traces()

            begin()
            first = site.send()
            assert (describe(first), take_traces()) == (describe(without_key), traces)

            retry, after_retry = site.send(), take_traces()
            assert after_retry == Traces(traces.rows, traces.second_rows, Counter(), [])
            if first.status_code >= 500 or first.status_code == 408:
                assert (problem(retry), retry.get("Retry-After")) == ("interrupted", None)
            else:
                assert (retry.status_code, retry.content, retry[REPLAYED]) == (first.status_code, first.content, "true")
