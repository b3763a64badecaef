"""What ``internals/asgiref.py`` expects of the executors of asgiref."""

from threading import current_thread

import pytest
from asgiref.sync import async_to_sync

from django_idempotency.internals.asgiref import find_waiting_thread

pytestmark = pytest.mark.wide


def test_an_event_loop_finds_the_thread_that_waits_for_it():
    async def ask():
        return find_waiting_thread().submit(current_thread).result()

    assert async_to_sync(ask)() is current_thread()
