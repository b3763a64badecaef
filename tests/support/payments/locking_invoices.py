"""Tasks of celery-singleton and celery-once, with their locks in Redis, and the views that call them."""

import os

from celery import current_app, shared_task
from celery_once import QueueOnce
from celery_singleton import Singleton
from kombu import Exchange, Queue

from django_idempotency.models import StagedTask
from django_idempotency.outbox.queues.base import TAKEN
from django_idempotency.outbox.sent_tasks import give_up
from django_idempotency.outbox.stored_messages import read_message

from . import invoices
from .deferred_invoices import post

_URL, _QUEUE = os.environ["CELERY_BROKER_URL"], os.environ["CELERY_TASK_DEFAULT_QUEUE"]

current_app.conf.update(
    accept_content=["json", "pickle"],
    singleton_backend_url=_URL,
    singleton_key_prefix=f"{_QUEUE}:lock:",
    ONCE={"backend": "celery_once.backends.Redis", "settings": {"url": _URL, "default_timeout": 300}},
)


@shared_task(name="tests.singleton", base=Singleton)
def singleton(order):
    invoices.post(f"invoice {order}", 1)


@shared_task(name=f"tests.queue_once.{_QUEUE}", base=QueueOnce)  # Its lock has no prefix but this name.
def queue_once(order):
    invoices.post(f"invoice {order}", 1)


def _call_both(order, *, graceful):
    singleton.delay(order)
    queue_once.apply_async([order + 1], once={"graceful": graceful})


def fail_and_retry(order):
    for status in 500, 201:
        post(order, lambda: _call_both(order, graceful=True), status=status)


def call_once(order):
    post(order, lambda: _call_both(order, graceful=False))


def take_locks_and_give_up(_order):
    """Leave each waiting call as a sender does that is killed between its lock and its message."""
    for row in StagedTask.objects.all():
        read_message(row).prepare()
    StagedTask.objects.update(kind=TAKEN)
    give_up(StagedTask.objects.all(), "It may have been sent.")


def call_twice(order):
    post(order, lambda: [_call_both(order, graceful=False) for _ in range(2)])


def call_twice_with_rpc(order):
    """This backend cannot note that the duplicate is dropped."""
    current_app.conf.result_backend = "rpc://"
    post(order, lambda: [singleton.delay(order) for _ in range(2)])


def fail_and_retry_with_options(order):
    """Without its option, the first task would go to a queue that has no worker, and the second would have no link."""
    current_app.conf.task_routes = {singleton.name: {"queue": f"{_QUEUE}.unserved"}}

    def call():
        singleton.apply_async([order], queue=Queue(_QUEUE, Exchange(_QUEUE), routing_key=_QUEUE))
        link = count_items.si(order + 2, {"a set"})
        queue_once.apply_async([order + 1], link=link, serializer="pickle")

    for status in 500, 201:
        post(order, call, status=status)


@shared_task(name="tests.count_items", serializer="pickle")
def count_items(order, items):
    invoices.post(f"invoice {order}", len(items))
