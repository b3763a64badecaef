"""One task for each queue. It notes in Redis that it has run, and whether it has seen the row of its view."""

from contextvars import ContextVar

import django
import dramatiq
import redis
from django.apps import apps
from django.conf import settings
from django.db import connection
from dramatiq.brokers.rabbitmq import RabbitmqBroker
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

if not apps.ready:  # The worker of Dramatiq imports only this module.
    django.setup()

from huey.contrib import djhuey

server = redis.Redis.from_url(settings.REDIS)
tenant = ContextVar("tenant", default=None)


def ship(order):
    has_row = apps.get_model("sessions.Session").objects.filter(pk=order).exists()
    connection.close()
    server.rpush(f"runs:{order}", "row" if has_row else "no row")
    return order


def echo(value):
    return value


class Tenants(dramatiq.Middleware):
    def before_enqueue(self, broker, message, delay):
        message.options["tenant"] = tenant.get()

    def before_process_message(self, broker, message):
        server.set(f"tenant:{message.message_id}", str(message.options["tenant"]))


RABBITMQ, QUEUE = settings.GIVEN.get("rabbitmq"), settings.GIVEN.get("queue", "default")
broker = RabbitmqBroker(url=RABBITMQ) if RABBITMQ else RedisBroker(url=settings.REDIS)
broker.add_middleware(Results(backend=RedisBackend(url=settings.REDIS), store_results=True))
broker.add_middleware(Tenants())
dramatiq.set_broker(broker)

dramatiq_ship, dramatiq_echo = (dramatiq.actor(each, queue_name=QUEUE) for each in (ship, echo))
huey_ship, huey_echo = (djhuey.task()(each) for each in (ship, echo))

if django.VERSION >= (6, 0):
    from django.tasks import task

    @task
    def django_ship(order):
        return ship(order)
