import signal
import sys

import pytest
from billiard import common
from celery import Celery

from django_idempotency.internals.celery import HookedTask, is_shutdown, retry_uncounted

pytestmark = pytest.mark.wide


def bound_task(**configuration):
    app = Celery(set_as_current=False, fixups=[], broker="memory://", changes=configuration)
    return app.register_task(type("Bill", (HookedTask,), {"name": "bill", "max_retries": 3, "run": lambda self: None}))


def test_an_uncounted_retry_passes_max_retries_and_keeps_the_arguments_hidden():
    task = bound_task()
    task.push_request(id="1", retries=3, called_directly=False, is_eager=True, argsrepr="hidden")
    options = retry_uncounted(task, task.retry, throw=False).sig.options
    assert (options["retries"], options["argsrepr"], task.request.retries) == (3, "hidden", 3)


def test_an_annotation_around_run_is_refused():
    with pytest.raises(TypeError, match="would remove @once"):
        bound_task(task_annotations={"bill": {"@run": lambda run: run}})


def test_the_exit_of_a_pool_after_a_signal_is_told_from_that_of_a_task(monkeypatch):
    monkeypatch.setattr(common, "_should_have_exited", [False])
    monkeypatch.setattr(common, "maybe_setsignal", lambda *_: None)
    with pytest.raises(SystemExit) as raised:
        common._shutdown_cleanup(signal.SIGTERM, sys._getframe())
    assert is_shutdown(raised.value)
    assert not is_shutdown(SystemExit(1))
