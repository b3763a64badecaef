"""A shop whose views call Celery, with a broker in memory."""

from queue import Empty
from uuid import uuid4

import pytest
from celery import Celery
from django.contrib.auth.models import Group
from django.http import HttpResponse

from django_idempotency import failpoints
from django_idempotency.http import idempotent_view
from django_idempotency.outbox import dispatching


class CeleryShop:
    def __init__(self, app, rf):
        self.app, self._rf = app, rf
        self.notify = app.task(name="shop.notify", shared=False)(notify)
        self._received = []

    def write(self):
        Group.objects.create(name=str(uuid4()))

    def post(self, act, *, status=201, key=None, **policy):
        """Send a POST to a protected view that does nothing but ``act``."""

        def pay(request):
            act()
            return HttpResponse(status=status)

        view = idempotent_view(scope=lambda request: "ann", endpoint="shop.pay", **policy)(pay)
        return view(self._rf.post("/", headers={"Idempotency-Key": key or str(uuid4())}))

    @property
    def messages(self):
        """All that the broker has got so far."""
        name = self.app.conf.task_default_queue
        with self.app.connection_for_read() as connection, connection.SimpleQueue(name, no_ack=True) as queue:
            while True:
                try:
                    self._received.append(queue.get(block=False))
                except Empty:
                    return self._received

    @property
    def sent(self):
        """The first argument of each message."""
        payloads = [message.payload for message in self.messages]
        return [(each["args"] if isinstance(each, dict) else each[0])[0] for each in payloads]


def notify(text):
    return text


@pytest.fixture
def celery_shop(rf, monkeypatch):
    monkeypatch.setattr(dispatching, "_PATIENCE_SECONDS", 60)
    name = str(uuid4())  # All apps of a process share the memory.
    with Celery(name, broker=f"memory://{name}/", backend="cache+memory://", set_as_current=False, fixups=[]) as app:
        app.conf.task_default_queue = name
        yield CeleryShop(app, rf)
    failpoints.arm("")
