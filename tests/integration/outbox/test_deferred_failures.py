"""A deferred task, when the sender dies or the broker fails: a plain one is never sent twice, and none lost unseen."""

import socket
from dataclasses import replace
from datetime import timedelta
from threading import Event
from unittest.mock import patch
from uuid import uuid4

import pytest
from celery import Celery
from celery.contrib.django.task import DjangoTask
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.tasks import task as django_task
from django.test import override_settings
from django.urls import reverse
from django.utils import timezone

from django_idempotency import IdempotencyMode, failpoints
from django_idempotency.functions import once
from django_idempotency.models import StagedTask
from django_idempotency.outbox import dispatching
from django_idempotency.outbox.dispatching import Dispatcher
from django_idempotency.outbox.sending_deferred import send_once
from django_idempotency.outbox.sending_staged import send_due
from django_idempotency.outbox.stored_messages import read_message
from tests.support.payments.card_payments import let_time_pass
from tests.support.timing.waiting import eventually

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def shop(celery_shop):
    return celery_shop


def post_and_fail(shop, point, send=None):
    send = send or (lambda: shop.notify.delay("a"))
    failpoints.arm(f"{point}:raise")
    assert shop.post(lambda: (shop.write(), send())).status_code == 201
    failpoints.arm("")


def sweep():
    for _ in range(2):
        let_time_pass()
        send_due("default")


def declare_once(shop, key="{text}"):
    def work(text): ...

    return shop.app.task(shared=False)(once(key=key, name=f"tests.deferred.{uuid4()}")(work))


def test_the_sweeper_sends_a_task_whose_sender_has_died_after_the_commit(shop):
    post_and_fail(shop, "before_hooks")
    assert shop.sent == []
    sweep()
    assert (shop.sent, StagedTask.objects.count()) == (["a"], 0)


@pytest.mark.parametrize(("point", "sent"), [("before_sent", []), ("after_sent", ["a"])])
def test_a_plain_task_in_doubt_is_listed_with_its_id_and_not_sent_again(shop, point, sent, admin_client, caplog):
    post_and_fail(shop, point, lambda: shop.notify.apply_async(["a"], task_id="receipt-7"))
    sweep()
    assert shop.sent == sent
    page = admin_client.get(reverse("admin:django_idempotency_idempotencykey_outbox")).text
    assert "receipt-7" in page
    assert "Given up" in page
    assert caplog.text.count("is not sent again") == 1


def test_a_person_can_have_a_task_in_doubt_sent(shop):
    post_and_fail(shop, "before_sent")
    sweep()
    StagedTask.objects.update(due_at=timezone.now())  # as a sweeper of 0.9.0 may
    sweep()
    assert shop.sent == []
    StagedTask.objects.update(kind="celery-held", due_at=timezone.now())
    sweep()
    assert shop.sent == ["a"]


def test_a_deferred_message_is_encrypted_and_kept_if_its_secret_is_gone(shop, settings, caplog):
    post_and_fail(shop, "before_hooks", lambda: shop.notify.delay("reset-token"))
    assert b"reset-token" not in bytes(StagedTask.objects.get().message)
    old, settings.SECRET_KEY = settings.SECRET_KEY, "n" * 50
    sweep()
    assert (shop.sent, "MissingSecret" in StagedTask.objects.get().last_error) == ([], True)
    assert "SECRET_KEY_FALLBACKS" in caplog.text

    settings.SECRET_KEY_FALLBACKS = [old]
    sweep()
    assert shop.sent == ["reset-token"]


@pytest.mark.wide
def test_a_message_under_a_new_secret_outlasts_an_old_sweeper_and_is_sent_by_a_new_one(shop, settings):
    old = settings.SECRET_KEY
    settings.SECRET_KEY, settings.SECRET_KEY_FALLBACKS = "n" * 50, [old]
    post_and_fail(shop, "before_hooks")
    with override_settings(SECRET_KEY=old, SECRET_KEY_FALLBACKS=[]):
        sweep()
    assert shop.sent == []
    sweep()
    assert (shop.sent, StagedTask.objects.count()) == (["a"], 0)


def test_a_task_under_once_is_sent_again_with_the_same_id(shop):
    post_and_fail(shop, "after_sent", lambda: declare_once(shop).delay("a"))
    sweep()
    first, second = shop.messages
    assert (first.headers["id"], StagedTask.objects.count()) == (second.headers["id"], 0)


@pytest.mark.parametrize(
    "send",
    [
        lambda shop: declare_once(shop, key=lambda text: str(uuid4())).delay("a"),
        lambda shop: (declare_once(shop).si("a") | shop.notify.si("plain")).delay(),
    ],
    ids=["a key that may change", "a plain task follows"],
)
def test_a_task_under_once_is_only_listed_if_a_copy_could_repeat_work(shop, send):
    post_and_fail(shop, "after_sent", lambda: send(shop))
    sweep()
    assert (shop.sent, StagedTask.objects.count()) == (["a"], 1)


def test_a_task_under_once_is_only_listed_when_its_record_may_have_expired(shop):
    post_and_fail(shop, "after_sent", lambda: declare_once(shop).delay("a"))
    with patch("django_idempotency.outbox.queues.celery_deferred.time") as clock:
        clock.time.return_value = (timezone.now() + timedelta(days=1)).timestamp()
        sweep()
    assert (shop.sent, StagedTask.objects.count()) == (["a"], 1)


def test_of_two_senders_that_have_read_a_row_only_one_sends(shop):
    post_and_fail(shop, "before_hooks")
    late = StagedTask.objects.get()
    let_time_pass()
    failpoints.arm("after_sent:raise")
    with pytest.raises(failpoints.FailpointReached):
        send_due("default")
    send_once(Dispatcher("default", has_client=True), late, read_message(late))
    assert shop.sent == ["a"]


@pytest.mark.parametrize("is_alert", [False, True])
def test_a_broker_that_is_down_loses_nothing_also_after_it_has_moved(shop, is_alert):
    pytest.importorskip("redis")

    def act():
        shop.write()
        if not is_alert:
            return down.send_task("shop.notify", ["a"], queue=shop.app.main)
        try:
            return {}["missing"]
        except LookupError:
            return down.send_task("shop.notify", ["a"], queue=shop.app.main)

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"redis://127.0.0.1:{closed.getsockname()[1]}"
        with Celery(str(uuid4()), broker=url, backend=url, set_as_current=False, fixups=[]) as down:
            status = 500 if is_alert else 201
            assert shop.post(act, status=status).status_code == status
            sweep()
            assert StagedTask.objects.get().last_error.startswith("BrokerUnreachable")
            down.conf.broker_url = "memory://"
            sweep()
    assert (shop.sent, StagedTask.objects.count()) == (["a"], 0)


@pytest.mark.wide
@pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])
@pytest.mark.parametrize(
    "send",
    [lambda task: task.delay_on_commit("a"), lambda task: transaction.on_commit(lambda: task.delay("a"))],
    ids=["delay_on_commit", "delay in a hook"],
)
def test_a_task_of_a_hook_is_stored_while_the_broker_is_down_and_sent_later(shop, send, mode):
    pytest.importorskip("redis")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"redis://127.0.0.1:{closed.getsockname()[1]}"
        with Celery(str(uuid4()), broker=url, set_as_current=False, fixups=[]) as down:
            down.conf.task_default_queue = shop.app.main
            task = down.task(shop.notify.run, name="shop.notify", base=DjangoTask, shared=False)
            assert shop.post(lambda: (shop.write(), send(task)), mode=mode).status_code == 201
            down.conf.broker_url = "memory://"
            sweep()
    assert (shop.sent, StagedTask.objects.count()) == (["a"], 0)


@django_task
def run_at_once(): ...


@pytest.mark.wide
def test_after_an_outage_no_message_stays_hidden_for_an_immediate_task_that_has_ended(shop):
    pytest.importorskip("redis")

    def act():
        shop.write()
        run_at_once.enqueue()
        for text in "abc":
            down.send_task("shop.notify", [text])

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"redis://127.0.0.1:{closed.getsockname()[1]}"
        with Celery(str(uuid4()), broker=url, set_as_current=False, fixups=[]) as down:
            assert shop.post(act).status_code == 201
    assert StagedTask.objects.filter(due_at__lt=timezone.now() + timedelta(minutes=2)).count() == 3


@pytest.mark.wide
def test_twenty_messages_of_a_megabyte_are_stored_although_one_packet_of_mariadb_is_smaller(shop):
    texts = [f"{number:<1000000}" for number in range(20)]
    assert shop.post(lambda: (shop.write(), [shop.notify.delay(text) for text in texts])).status_code == 201
    assert ([int(text) for text in shop.sent], StagedTask.objects.count()) == ([*range(20)], 0)


def test_a_task_that_cannot_be_stored_fails_its_request_and_frees_the_key(shop, caplog):
    def rename(old, new):
        with connection.cursor() as cursor:
            cursor.execute(f"ALTER TABLE {old} RENAME TO {new}")

    def post():
        return shop.post(lambda: (shop.write(), shop.notify.delay("a")), key="k", mode=IdempotencyMode.LEASED)

    rename("idempotency_staged_task", "out_of_reach")
    try:
        assert post().status_code == 503
    finally:
        rename("out_of_reach", "idempotency_staged_task")
    assert (shop.sent, Group.objects.count()) == ([], 0)
    assert "grant the rights on idempotency_staged_task" in caplog.text
    assert (post().status_code, shop.sent) == (201, ["a"])


def test_a_confirmation_that_comes_after_the_response_leaves_nothing_in_doubt(shop, monkeypatch):
    post_and_fail(shop, "before_hooks")
    row, may_send = StagedTask.objects.get(), Event()
    message = read_message(row)
    slow = replace(message, connect=lambda _: None, send=lambda producers: may_send.wait() and message.send(producers))
    monkeypatch.setattr(dispatching, "_PATIENCE_SECONDS", 0.5)
    error = send_once(Dispatcher("default", has_client=True), row, slow)
    may_send.set()
    assert error is not None
    eventually(lambda: not StagedTask.objects.exists(), "the sending thread deletes the row")
    assert shop.sent == ["a"]


def test_the_task_of_an_except_block_is_listed_if_its_process_is_interrupted_at_the_commit(shop):
    def interrupt_seal(execute, sql, params, many, context):
        if "staged_task" in str(sql):
            stored.set()
        elif stored.is_set() and not interrupted.is_set():
            interrupted.set()
            raise KeyboardInterrupt
        return execute(sql, params, many, context)

    def act():
        shop.write()
        try:
            {}["missing"]
        except LookupError:
            shop.notify.delay("alert")

    stored, interrupted = Event(), Event()
    with connection.execute_wrapper(interrupt_seal), pytest.raises(KeyboardInterrupt):
        shop.post(act)
    sweep()
    assert (shop.sent, Group.objects.count()) == ([], 0)
    assert StagedTask.objects.get().last_error.startswith("It may have been sent")
