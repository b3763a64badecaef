"""The ways to start the task for an order, and to wait for it. A name begins with that of the worker."""

import asyncio
import time
from datetime import timedelta
from functools import partial

import django_rq
import dramatiq
import redis
from asgiref.sync import async_to_sync
from django.conf import settings
from django.db import transaction
from django.tasks.signals import task_enqueued
from django.utils import timezone
from django_q import tasks as q
from django_q.brokers.orm import ORM
from django_q.conf import Conf
from django_tasks_redis.utils import get_results_index_key
from dramatiq.brokers.stub import StubBroker
from dramatiq.results import ResultMissing
from huey import chord, group
from huey.contrib import djhuey
from huey.contrib.asyncio import aget_result
from rq import Queue
from rq.job import Job

from django_idempotency.outbox import send_at_once

from . import tasks
from .tasks import dramatiq_echo, dramatiq_ship, echo, huey_echo, huey_ship, note, ship

SECONDS = 20
MS = SECONDS * 1000
SOON = timedelta(milliseconds=100)
_INDEX_OF_RESULTS = get_results_index_key("django_tasks", "redis")

rq = django_rq.get_queue()


def poll(look):
    deadline = time.monotonic() + SECONDS
    while not (found := look()) and time.monotonic() < deadline:
        time.sleep(0.02)
    return found


def rq_in_block(order):
    with transaction.atomic():
        return rq.enqueue(ship, order)


def rq_unless_queued(order):
    if not rq.fetch_job(order):
        rq.enqueue(ship, order, job_id=order)


def rq_unless_exists(order):
    for _ in range(2):
        if not Job.exists(order, rq.connection):
            rq.enqueue(ship, order, job_id=order)


def rq_touched(touch, order):
    job = rq.enqueue(ship, order, job_id=order)
    touch(job)


def rq_other_deleted(order):
    rq.enqueue(ship, order)
    rq.enqueue(ship, f"not {order}").delete()


def rq_serialized(order):
    job = rq.enqueue(ship, order)
    job.get_status()
    time.sleep(0.06)
    return [job.is_finished, job.is_failed, job.get_status()]


def rq_charged_and_shipped(order):
    charge = rq.enqueue(note, order, "charge", job_id=f"charge-{order}")
    rq.enqueue(note, order, "shipment", depends_on=charge, at_front=True)


def in_steps(start, order):
    for step in "012345":
        start(order, step)


def for_tenant(start, order):
    token = tasks.tenant.set(order)
    start(order)
    tasks.tenant.reset(token)


def dramatiq_stubbed(order):
    """Return how many messages the stub has at the call, and after the COMMIT."""
    real, stub = dramatiq.get_broker(), StubBroker()
    dramatiq.set_broker(stub)
    stub.declare_queue("default")
    stub.enqueue(dramatiq_ship.message(order))
    transaction.on_commit(partial(dramatiq.set_broker, real))
    transaction.on_commit(lambda: tasks.server.set(f"stubbed:{order}", stub.queues["default"].qsize()))
    return stub.queues["default"].qsize()


def rq_changed(order, **options):
    job = rq.enqueue(ship, order, meta={"step": 1}, **options)
    job.meta["step"] = 2
    job.save_meta()
    return [job.id, job.get_status()]


def rq_withdrawn(order):
    rq.enqueue(ship, order).cancel()
    rq.enqueue_in(timedelta(hours=1), ship, order).delete()


def rq_elsewhere(order):
    return Queue("elsewhere", connection=redis.Redis.from_url(settings.REDIS)).enqueue(ship, order).id


def q_in_database(alias, order):
    """Return the length of the queue right after the call."""
    Conf.ORM = alias  # The thread that sends reads it too. The next request sets it back.
    broker = ORM(list_key=order)
    q.async_task(ship, order, broker=broker)
    return broker.get_connection().filter(key=order).count()


def huey_immediate(order):
    djhuey.HUEY.immediate = True
    try:
        return huey_echo(order).get()
    finally:
        djhuey.HUEY.immediate = False


def dramatiq_for_tenant(order):
    token = tasks.tenant.set(order)
    message = dramatiq_ship.send(order)
    tasks.tenant.reset(token)
    return message.message_id


def redis_before_slow_view(order):
    tasks.redis_ship.enqueue(order)
    with send_at_once():
        later = tasks.redis_ship.enqueue(f"after {order}")
    poll_result(later)  # The worker has had its chance to run the first one.


def poll_result(result):
    poll(lambda: result.refresh() or result.is_finished)
    return result.return_value


def rq_refused(start, order):
    try:
        start(order)
    except ValueError as error:
        return str(error)
    return "accepted"


REFUSED_BY_RQ = {
    "rq unique without id": lambda order: rq.enqueue(ship, order, unique=True),
    "rq scheduled unique without id": lambda order: rq.enqueue_in(SOON, ship, order, unique=True),
    "rq unique dependent": lambda order: rq.enqueue(ship, order, job_id=order, unique=True, depends_on="other"),
    "rq many with one id": lambda order: rq.enqueue_many([Queue.prepare_data(ship, [order], job_id=order)] * 2),
    "rq many with a bad ttl": lambda order: rq.enqueue_many(Queue.prepare_data(ship, [order], ttl=t) for t in (60, 0)),
}


def fail_in_redis(**_):
    tasks.server.execute_command("NO-SUCH-COMMAND")


def redis_with_failing_receiver(order):
    task_enqueued.connect(fail_in_redis)
    tasks.redis_ship.enqueue(order)


def redis_with_failing_command(order):
    """Redis still runs the other commands of a transaction, among them the one that queues the task."""
    tasks.server.set(_INDEX_OF_RESULTS, "no set")
    tasks.redis_ship.enqueue(order)


def mend_tasks_redis():
    task_enqueued.disconnect(fail_in_redis)
    tasks.server.delete(_INDEX_OF_RESULTS)


STARTS = {
    "tasks-redis": lambda order: tasks.redis_ship.enqueue(order) is not None,
    "tasks-redis async": lambda order: async_to_sync(tasks.redis_ship.aenqueue)(order) is not None,
    "tasks-redis quick worker": redis_before_slow_view,
    "huey": huey_ship,
    "huey scheduled": lambda order: huey_ship.schedule((order,), delay=SOON),
    "huey pipeline": lambda order: djhuey.enqueue(huey_echo.s(order).then(huey_ship)),
    "huey django.tasks": tasks.django_ship.enqueue,
    "django-huey": tasks.mail_ship,
    "q": lambda order: q.async_task(ship, order),
    "q cached": lambda order: q.async_task(ship, order, cached=60),
    "q group": lambda order: q.async_task(ship, order, group=order),
    "q chain": lambda order: q.async_chain([(ship, (order,))]),
    "q iter": lambda order: q.async_iter(ship, [order]),
    "rq": lambda order: rq.enqueue(ship, order).id,
    "rq scheduled": lambda order: rq.enqueue_at(timezone.now(), ship, order),
    "rq many": lambda order: rq.enqueue_many([Queue.prepare_data(ship, (order,))]),
    "rq dependent": lambda order: rq.enqueue(ship, order, depends_on=rq.enqueue(echo, order)),
    "rq depended on": lambda order: rq.enqueue(echo, order, depends_on=rq.enqueue(ship, order)),
    "rq unique": lambda order: rq.enqueue(ship, order, job_id=order, unique=True),
    "rq unless queued": rq_unless_queued,
    "rq unless exists": rq_unless_exists,
    "rq get_status": partial(rq_touched, lambda job: job.get_status()),
    "rq save_meta": partial(rq_touched, lambda job: job.save_meta()),
    "rq refresh": partial(rq_touched, lambda job: job.refresh()),
    "rq other deleted": rq_other_deleted,
    "rq serialized": rq_serialized,
    "rq in block": rq_in_block,
    "dramatiq": dramatiq_ship.send,
    "dramatiq delayed": lambda order: dramatiq_ship.send_with_options(args=(order,), delay=SOON),
    "dramatiq group": lambda order: dramatiq.group([dramatiq_ship.message(order)]).run(),
    "rabbitmq": dramatiq_ship.send,
    "rabbitmq delayed": lambda order: dramatiq_ship.send_with_options(args=(order,), delay=SOON),
}


def poll_django_task(order):
    result = tasks.django_ship.enqueue(order)
    poll(lambda: result.refresh() or result.is_finished)
    return result.return_value


def count_group(order, **options):
    q.async_task(echo, order, group=order, **options)
    return poll(lambda: q.count_group(order, **options)) and order


def wait_for_group(read, order, **options):
    q.async_task(echo, order, group=order, **options)
    return read(order, wait=MS, count=1, **options)[0]


def poll_job(order, is_done, **options):
    job = rq.enqueue(echo, order, **options)
    return poll(lambda: is_done(job)) and job.return_value()


def poll_message(order):
    message = dramatiq_echo.send(order)

    def look():
        try:
            return message.get_result()
        except ResultMissing:
            return None

    return poll(look)


def poll_dramatiq_group(order):
    started = dramatiq.group([dramatiq_echo.message(order)]).run()
    return poll(lambda: started.completed) and order


BLOCK = {"block": True, "timeout": MS}

WAITS = {
    "tasks-redis refresh": lambda order: poll_result(tasks.redis_ship.enqueue(order)),
    "huey get": lambda order: huey_echo(order).get(blocking=True, timeout=SECONDS),
    "huey by id": lambda order: djhuey.result(huey_echo(order).id, True, SECONDS),
    "huey poll": lambda order: poll(huey_echo(order)),
    "huey asyncio": lambda order: asyncio.run(aget_result(huey_echo(order), timeout=SECONDS)),
    "huey as_completed": lambda order: next(djhuey.enqueue(group([huey_echo.s(order)])).as_completed()),
    "huey pipeline's end": lambda order: [*djhuey.enqueue(huey_echo.s(order).then(huey_echo))][-1](True, SECONDS),
    "huey chord": lambda order: djhuey.enqueue(chord([huey_echo.s(order)], huey_echo.s()))(True, SECONDS)[0],
    "huey django.tasks refresh": poll_django_task,
    "q result": lambda order: q.result(q.async_task(echo, order), MS),
    "q result by name": lambda order: q.async_task(echo, order, task_name=order) and q.result(order, MS),
    "q fetch": lambda order: q.fetch(q.async_task(echo, order), MS).result,
    "q result_group": lambda order: wait_for_group(q.result_group, order),
    "q fetch_group": lambda order: wait_for_group(q.fetch_group, order).result,
    "q count_group": count_group,
    "q cached result": lambda order: q.result(q.async_task(echo, order, cached=60), MS, cached=True),
    "q cached fetch": lambda order: q.fetch(q.async_task(echo, order, cached=60), MS, cached=True).result,
    "q cached result_group": lambda order: wait_for_group(q.result_group, order, cached=60),
    "q cached fetch_group": lambda order: wait_for_group(q.fetch_group, order, cached=60).result,
    "q cached count_group": lambda order: count_group(order, cached=60),
    "q result of iter": lambda order: q.result(q.async_iter(echo, [order]), MS)[0],
    "q result of chain": lambda order: q.result_group(q.async_chain([(echo, (order,))]), wait=MS)[0],
    "rq latest_result": lambda order: rq.enqueue(echo, order).latest_result(timeout=SECONDS).return_value,
    "rq return_value": lambda order: poll_job(order, Job.return_value),
    "rq results": lambda order: poll_job(order, lambda job: job.results()),
    "rq status": lambda order: poll_job(order, lambda job: job.is_finished),
    "rq fetch": lambda order: poll_job(order, lambda job: rq.fetch_job(job.id).ended_at),
    "rq own id": lambda order: poll_job(order, lambda job: job.is_finished, job_id=order),
    "rq dependent's result": lambda order: poll_job(order, Job.return_value, depends_on=rq.enqueue(len, order)),
    "dramatiq get_result": lambda order: dramatiq_echo.send(order).get_result(**BLOCK),
    "dramatiq poll": poll_message,
    "dramatiq pipeline": lambda order: (
        (dramatiq_echo.message(order) | dramatiq_echo.message()).run().get_result(**BLOCK)
    ),
    "dramatiq group's results": lambda order: next(
        dramatiq.group([dramatiq_echo.message(order)]).run().get_results(**BLOCK)
    ),
    "dramatiq group completed": poll_dramatiq_group,
    "rabbitmq get_result": lambda order: dramatiq_echo.send(order).get_result(**BLOCK),
}

OTHERS = {
    "tasks-redis with failing receiver": redis_with_failing_receiver,
    "tasks-redis with failing command": redis_with_failing_command,
    "tasks-redis with huge integer": lambda order: tasks.redis_ship.enqueue(order, 2**70) is not None,
    **{way: partial(rq_refused, start) for way, start in REFUSED_BY_RQ.items()},
    "q in default": partial(q_in_database, "default"),
    "q in other": partial(q_in_database, "other"),
    "q sync": lambda order: q.result(q.async_task(echo, order, sync=True)),
    "huey immediate": huey_immediate,
    "rq sync": lambda order: django_rq.get_queue(is_async=False).enqueue(echo, order).return_value(),
    "rq changed": rq_changed,
    "rq changed with own id": lambda order: rq_changed(order, job_id=order),
    "rq withdrawn": rq_withdrawn,
    "rq charged and shipped": rq_charged_and_shipped,
    "huey steps": partial(in_steps, tasks.huey_note),
    "q steps": partial(in_steps, partial(q.async_task, note)),
    "rq steps": partial(in_steps, partial(rq.enqueue, note)),
    "dramatiq steps": partial(in_steps, tasks.dramatiq_note.send),
    "q subclass": partial(for_tenant, lambda order: q.async_task(ship, order, broker=tasks.QBrokerOfTenants())),
    "rq subclass": partial(for_tenant, partial(rq.enqueue, ship)),
    "dramatiq subclass": partial(for_tenant, dramatiq_ship.send),
    "dramatiq eta": lambda order: dramatiq_ship.send_with_options(args=(order,), delay=MS).options["eta"],
    "dramatiq stubbed": dramatiq_stubbed,
    "rq elsewhere": rq_elsewhere,
    "rq bare": lambda order: Queue(connection=rq.connection).enqueue(ship, order),
    "rq bare with own id": lambda order: Queue(connection=rq.connection).enqueue(ship, order, job_id=order),
    "dramatiq for tenant": dramatiq_for_tenant,
}
