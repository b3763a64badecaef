"""Tasks of celery-singleton and celery-once, with their locks in Redis, and the views that call them."""

import os

from celery import current_app, shared_task
from celery_once import QueueOnce
from celery_singleton import Singleton

from . import invoices
from .deferred_invoices import post

_URL, _QUEUE = os.environ["CELERY_BROKER_URL"], os.environ["CELERY_TASK_DEFAULT_QUEUE"]

current_app.conf.update(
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


def call_twice(order):
    post(order, lambda: [_call_both(order, graceful=False) for _ in range(2)])
