"""A queue that has renamed a method would send before the commit, so a check fails."""

import sys
from types import ModuleType

import pytest

from django_idempotency.checks.registered import check_views
from django_idempotency.claims import queue_calls

from .helpers import ids, text

pytestmark = pytest.mark.wide


@pytest.fixture
def watch_queue(monkeypatch):
    """Return a function that has a module with this source patched, where ``Broker.enqueue`` is expected."""

    def watch(source):
        module = ModuleType("some_queue")
        exec(source, vars(module))
        monkeypatch.setitem(sys.modules, "some_queue", module)
        queue_calls.watch_queues.__wrapped__()

    monkeypatch.setattr(queue_calls, "_METHODS", [("some_queue", "Broker.enqueue", "dramatiq_deferred.enqueue")])
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])
    yield watch
    queue_calls.missing_methods.discard("some_queue.Broker.enqueue")


@pytest.mark.parametrize(
    "source", ["class Broker:\n def push(self): ...", "class Client:\n def enqueue(self): ..."], ids=["method", "class"]
)
def test_a_queue_that_has_renamed_what_is_patched_is_an_error(watch_queue, source):
    watch_queue(source)
    faults = check_views()
    assert ids(faults) == {"E089"}
    assert "some_queue.Broker.enqueue" in text(faults)


def test_a_queue_that_has_its_method_passes(watch_queue):
    watch_queue("class Broker:\n def enqueue(self): ...")
    assert check_views() == []
