"""One task for each queue. It notes in Redis that it has run, and whether it has seen the row of its view."""

import threading
from contextvars import ContextVar

import django
import dramatiq
import redis
from django.apps import apps
from django.conf import settings
from django.db import connection
from django.tasks import task
from dramatiq.brokers.rabbitmq import RabbitmqBroker
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

if not apps.ready:  # The worker of Dramatiq imports only this module.
    django.setup()

import django_huey
from django_q.brokers.redis_broker import Redis as QRedis
from django_rq.queues import DjangoRQ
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


def note(order, step):
    server.rpush(f"steps:{order}", step)


def note_enqueue():
    """The overrides below note whose tenant they see. Only the view's thread has one."""
    if tenant.get() or threading.current_thread().name == "idempotency-outbox":
        server.rpush("overrides", str(tenant.get()))


class QueueOfTenants(DjangoRQ):
    def enqueue_job(self, *args, **options):
        note_enqueue()
        return super().enqueue_job(*args, **options)


class QBrokerOfTenants(QRedis):
    def enqueue(self, task):
        note_enqueue()
        return super().enqueue(task)


class BrokerOfTenants(RedisBroker):
    def enqueue(self, message, *, delay=None):
        note_enqueue()
        return super().enqueue(message, delay=delay)


class Tenants(dramatiq.Middleware):
    def before_enqueue(self, broker, message, delay):
        message.options["tenant"] = tenant.get()

    def before_process_message(self, broker, message):
        server.set(f"tenant:{message.message_id}", str(message.options["tenant"]))


RABBITMQ, QUEUE = settings.GIVEN.get("rabbitmq"), settings.GIVEN.get("queue", "default")
broker = RabbitmqBroker(url=RABBITMQ) if RABBITMQ else BrokerOfTenants(url=settings.REDIS)
broker.add_middleware(Results(backend=RedisBackend(url=settings.REDIS), store_results=True))
broker.add_middleware(Tenants())
dramatiq.set_broker(broker)

dramatiq_ship, dramatiq_echo, dramatiq_note = (dramatiq.actor(each, queue_name=QUEUE) for each in (ship, echo, note))
huey_ship, huey_echo, huey_note = (djhuey.task()(each) for each in (ship, echo, note))
mail_ship = django_huey.task(queue="mail")(ship)


@task
def django_ship(order):
    return ship(order)


@task(backend="redis")
def redis_ship(order, weight=1):
    return ship(order)
