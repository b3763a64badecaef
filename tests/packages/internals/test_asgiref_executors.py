"""What ``internals/asgiref.py`` expects of asgiref."""

from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from threading import current_thread

import pytest
from asgiref.local import Local
from asgiref.sync import async_to_sync

from django_idempotency.internals.asgiref import build_context, find_waiting_thread

pytestmark = pytest.mark.wide


def test_an_event_loop_finds_the_thread_that_waits_for_it():
    async def ask():
        return find_waiting_thread().submit(current_thread).result()

    assert async_to_sync(ask)() is current_thread()


def test_another_thread_reads_a_local_in_a_context_that_it_has_built():
    local = Local()
    local.tenant = "acme"
    values = dict(copy_context())
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(lambda: build_context(values).run(getattr, local, "tenant")).result() == "acme"
