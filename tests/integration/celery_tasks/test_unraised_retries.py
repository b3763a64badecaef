"""A task asks for a retry, and then goes on as if it had not. The retry must still do the work."""

from contextlib import suppress
from queue import Empty

import pytest
from celery.exceptions import Retry
from django.contrib.auth.models import Group

from django_idempotency import IdempotencyMode
from django_idempotency.functions import once
from django_idempotency.operations import operation
from django_idempotency.tasks import IdempotentTask

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]


def without_throw(task):
    task.retry(throw=False)


def returned(task):
    return task.retry(throw=False)


def swallowed(task):
    with suppress(Exception):
        raise task.retry()


def write_or_retry(task, ask):
    Group.objects.create(name=f"attempt {task.request.retries}")
    return "done" if task.request.retries else ask(task)


def assert_only_the_retry_takes_effect(worker, caplog):
    with pytest.raises(Retry):
        worker.work()
    assert worker.work() == "done"
    assert [group.name for group in Group.objects.all()] == ["attempt 1"]
    logged = [record for record in caplog.records if record.name != "kombu.connection"]  # It warns once of memory://.
    assert [record.getMessage() for record in logged if record.levelname in ("WARNING", "ERROR")] == []
    with pytest.raises(Empty):
        worker.next()


@pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])
@pytest.mark.parametrize("ask", [without_throw, returned, swallowed])
def test_a_retry_that_a_function_does_not_raise_does_the_work(worker, caplog, mode, ask):
    @worker.app.task(base=IdempotentTask, bind=True, shared=False)
    @once(key="{order}", name="tests.unraised.function", mode=mode)
    def ship(self, order):
        return write_or_retry(self, ask)

    ship.delay(7)
    assert_only_the_retry_takes_effect(worker, caplog)


def test_a_retry_that_a_nested_function_does_not_raise_does_the_work(worker, caplog):
    @once(key="{order}", name="tests.unraised.inner")
    def pack(order):
        return write_or_retry(ship, without_throw)

    def outer(order):
        with suppress(Exception):
            return pack(order)

    ship = worker.declare(outer, "unraised_outer")
    ship.delay(7)
    assert_only_the_retry_takes_effect(worker, caplog)


@pytest.mark.usefixtures("no_operations")
@pytest.mark.parametrize("step", ["phase", "finish"])
@pytest.mark.parametrize("ask", [without_throw, returned, swallowed])
def test_a_retry_that_an_operation_does_not_raise_does_the_work(worker, caplog, step, ask):
    def ship(op, *, order):
        if step == "finish":
            return op.finish(lambda: write_or_retry(task, ask))
        result = op.phase("write", lambda: write_or_retry(task, ask))
        return op.finish(lambda: result)

    task = worker.declare(operation("tests.unraised")(ship), f"unraised_{step}_{ask.__name__}")
    task.delay(order=7)
    assert_only_the_retry_takes_effect(worker, caplog)


@pytest.mark.parametrize("named", [False, True], ids=["args", "kwargs"])
def test_a_task_that_retries_with_the_next_page_keeps_the_writes_of_each_page(worker, named):
    @worker.app.task(base=IdempotentTask, bind=True, shared=False)
    @once(key="{page}", name="tests.unraised.pages")
    def copy(self, page):
        Group.objects.create(name=f"page {page}")
        if page == 1:
            self.retry(throw=False, **arguments(2))

    def arguments(page):
        return {"kwargs": {"page": page}} if named else {"args": [page]}

    copy.apply_async(**arguments(1))
    worker.work()
    worker.work()
    assert sorted(group.name for group in Group.objects.all()) == ["page 1", "page 2"]
