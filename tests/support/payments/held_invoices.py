"""A view that calls Celery after a write, for a process that a test may kill, and its tasks."""

from __future__ import annotations

from celery import chord, shared_task
from django.http import HttpResponse
from django.test import RequestFactory

from django_idempotency.http import idempotent_view
from django_idempotency.outbox import dispatching
from example_project.payments.models import Transfer

from . import invoice_tasks, invoices


@shared_task(name="tests.plain", ignore_result=False)
def plain(order):
    """It leaves a row each time, which says whether it has found that of the view."""
    was_found = Transfer.objects.filter(memo=f"order {order}").exists()
    invoices.post(f"invoice {order}" if was_found else f"too early {order}", 1)
    return order


@shared_task(name="tests.add", ignore_result=False)
def add(*numbers):
    return sum(numbers)


@shared_task(name="tests.total", ignore_result=False)
def total(numbers):
    return sum(numbers)


def post(order, act):
    # A busy machine may need more than a second to connect.
    dispatching._PATIENCE_SECONDS = 5

    @idempotent_view(scope=lambda request: "ann", endpoint="shop.order")
    def view(request):
        invoices.post(f"order {order}", 1)
        act()
        return HttpResponse(status=201)

    assert view(RequestFactory().post("/", headers={"Idempotency-Key": f"order-{order}"})).status_code == 201


def order_plain(order):
    # The proxy of the tests cuts a connection when it sees this header.
    post(order, lambda: plain.apply_async([order], headers={"staged_id": None}))


def order_once(order):
    post(order, lambda: invoice_tasks.atomic.delay(order))


def wait_for_results(order):
    later = []

    def wait():
        assert add.delay(1, 2).get(timeout=60) == 3
        assert (add.s(1, 2) | add.s(3)).delay().get(timeout=60) == 6
        if add.backend.supports_native_join and "redis" in add.backend.as_uri():
            assert chord([add.s(1), add.s(2)], total.s()).delay().get(timeout=60) == 3
        later.append(plain.delay(order))

    post(order, wait)
    assert later[0].get(timeout=60) == order


def order_after_idle_connection_was_closed(order):
    post(order, lambda: plain.delay(order))
    print("sent", flush=True)
    input()
    post(order + 1, lambda: plain.delay(order + 1))
