"""``IdempotentTask``: what becomes of the errors of a key. Brokers and kills are in tests/acceptance/celery."""

import sys
import time
from asyncio import CancelledError
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial, wraps
from importlib.util import find_spec, module_from_spec
from inspect import signature
from queue import Empty
from unittest.mock import Mock, patch
from uuid import uuid4

import psycopg
import pytest
from celery import Signature
from celery.contrib.django.task import DjangoTask
from celery.exceptions import MaxRetriesExceededError, Reject, Retry
from django import db
from django.contrib.auth.models import Group
from django.db import transaction
from kombu.exceptions import OperationalError

from django_idempotency import IdempotencyMode, celery_tasks, functions
from django_idempotency.core.errors import InProgress, KeyReused, LeaseLost, SilentTooLong, TransactionConflict
from django_idempotency.functions import once
from django_idempotency.operations import Declined, operation
from django_idempotency.tasks import IdempotentTask
from tests.support.timing.silence import outlast_the_limit

pytestmark = pytest.mark.wide


@pytest.fixture
def sleep():
    with patch.object(celery_tasks.idempotent_task, "time") as clock:
        yield clock.sleep


@pytest.mark.django_db
def test_a_task_with_typed_arguments_runs_once_for_two_messages(worker):
    ran, sent = [], (uuid4(), Decimal("1.10"), date(2026, 12, 1))
    task = worker.declare(lambda order, amount, day: ran.append((order, amount, day)), "typed")
    for _ in range(2):
        task.delay(*sent)
        worker.work()
    assert ran == [sent]


def raising(error):
    def fail(order):
        raise error

    return fail


@pytest.mark.django_db
class TestDelivery:
    def test_a_repetition_returns_the_recorded_result(self, worker):
        orders = []
        invoice = worker.declare(lambda order: orders.append(order) or {"order": order}, "invoice")
        invoice.delay(7), invoice.delay(order=7)
        assert [worker.work(), worker.work()] == [{"order": 7}] * 2
        assert orders == [7]

    @pytest.mark.usefixtures("no_operations")
    def test_an_operation_returns_its_data(self, worker):
        declared = operation("tests.charge")(lambda op, *, order: op.finish(lambda: {"order": order}))
        worker.declare(declared, "charge").delay(order=7)
        assert worker.work() == {"order": 7}

    @pytest.mark.usefixtures("no_operations")
    @pytest.mark.parametrize(("step", "throw"), [("phase", True), ("call", True), ("call", False)])
    def test_an_operation_that_retries_its_task_sends_one_message(self, worker, step, throw):
        """The rest of a chain would run once for each."""

        def ask(*key):
            raise task.retry(countdown=1, throw=throw)

        def poll(op, *, order):
            op.phase("start", lambda: None)
            getattr(op, step)("ask", ask)

        task = worker.declare(operation("tests.poll")(poll), f"poll_{step}_{throw}")
        task.delay(order=7)
        with pytest.raises(Retry):
            worker.work()
        assert worker.next().headers["retries"] == 1
        with pytest.raises(Empty):
            worker.next()

    @pytest.mark.usefixtures("no_operations")
    def test_the_retry_of_another_task_that_it_calls_as_a_function_is_not_its_own(self, worker):
        declared = operation("tests.calling")(lambda op, *, order: op.call("ask", raising(Retry())))
        worker.declare(declared, "calling").delay(order=7)
        with pytest.raises(Retry):
            worker.work()
        assert worker.next().payload[1] == {"order": 7}

    @pytest.mark.usefixtures("no_operations")
    def test_an_operation_that_ends_in_a_refusal_fails_its_task(self, worker):
        """The next task of a chain would ship the order."""
        declared = operation("tests.refused")(lambda op, *, order: op.finish(lambda: {"order": order}, status=402))
        task = worker.declare(declared, "refused")
        for _ in ("first", "repeated"):
            task.delay(order=7)
            with pytest.raises(Declined) as caught:
                worker.work()
            assert caught.value.result == {"order": 7}

    def test_two_tasks_that_inherit_their_function_do_not_share_its_keys(self, worker):
        """The refund would return the result of the charge."""

        class Charge(IdempotentTask):
            name = "tests.inherited.charge"

            @once(key="{order}", name="tests.tasks.inherited")
            def run(self, order):
                return self.name

        refund = type("Refund", (Charge,), {"name": "tests.inherited.refund"})
        for task in (Charge, refund):
            worker.app.register_task(task()).delay(7)
        assert worker.work() == "tests.inherited.charge"
        assert worker.work() == "tests.inherited.refund"

    def test_an_instance_that_is_not_registered_has_the_keys_of_its_task(self, worker):
        class Notify(IdempotentTask):
            @once(key="{order}", name="tests.tasks.unnamed")
            def run(self, order):
                sent.append(type(self).__name__)

        sent = []
        sms, mail = (type(name, (Notify,), {}) for name in ("Sms", "Mail"))
        worker.app.register_task(sms()).delay(7)
        worker.work()
        sms().run(7)
        mail().run(7)
        assert sent == ["Sms", "Mail"]

    def test_two_tasks_of_one_class_do_not_share_their_keys(self, worker):
        class Export(IdempotentTask):
            def __init__(self, kind):
                self.name = f"tests.export.{kind}"

            @once(key="{order}", name="tests.tasks.export")
            def run(self, order):
                return self.name

        for kind in ("pdf", "csv"):
            worker.app.register_task(Export(kind)).delay(7)
        assert [worker.work(), worker.work()] == ["tests.export.pdf", "tests.export.csv"]

    def test_a_task_that_has_moved_keeps_its_keys(self, worker, monkeypatch):
        """By the names that it had before, as the guide says."""
        ran_in = []

        def make(self, order):
            ran_in.append(make.__module__)

        for module in ("shop.tasks", "billing.tasks"):
            monkeypatch.setattr(functions, "_functions", {})
            make.__module__, make.__qualname__ = module, "make"
            protected = once(key="{order}", name="shop.tasks.make")(make)
            options = {"base": IdempotentTask, "name": "shop.tasks.make", "bind": True, "shared": False}
            worker.app.tasks.pop("shop.tasks.make", None)
            worker.app.task(**options)(protected).delay(7)
            worker.work()
        assert ran_in == ["shop.tasks"]

    def test_a_task_may_inherit_its_function_from_an_abstract_one(self, worker):
        class Booking(IdempotentTask):
            abstract = True

            @once(key="{order}", name="tests.tasks.abstract")
            def run(self, order):
                return self.name

        flight = type("Flight", (Booking,), {"name": "tests.flight"})
        worker.app.register_task(flight()).delay(7)
        assert worker.work() == "tests.flight"

    def test_what_passes_is_tried_again_after_the_time_that_the_error_names(self, worker):
        worker.declare(raising(InProgress(retry_after=20.0)), "busy").delay(7)
        before = datetime.now(UTC)
        with pytest.raises(Retry):
            worker.work()
        due = datetime.fromisoformat(worker.next().headers["eta"])
        assert timedelta(seconds=19) < due - before < timedelta(minutes=5)

    @pytest.mark.full
    def test_what_does_not_pass_is_tried_less_and_less_often(self, worker, monkeypatch):
        """A query that runs into its time limit each time would be all that the database does."""
        worker.declare(raising(TransactionConflict()), "heavy").delay(7)
        pauses = []
        for _ in range(10):
            with pytest.raises(Retry) as again:
                worker.work()
            pauses.append(again.value.when)
        assert pauses == sorted(pauses)
        assert (pauses[0], pauses[-1]) == (1, pytest.approx(3, abs=0.1))

    @pytest.mark.full
    def test_a_retry_has_the_arguments_of_the_first_attempt(self, worker):
        def change(order):
            order.pop()
            raise TransactionConflict

        worker.declare(change, "changing").delay([7, 8])
        with pytest.raises(Retry):
            worker.work()
        assert worker.next().payload[0] == [[7, 8]]

    @pytest.mark.full
    def test_the_base_class_of_a_project_still_prepares_the_task(self, worker):
        """It may choose the tenant that the function writes for."""
        tenants = []

        class TenantTask(DjangoTask):
            def __call__(self, *args, **kwargs):
                tenants.append("acme")
                return self.run(*args, **kwargs)

        base = type("Base", (IdempotentTask, TenantTask), {})
        worker.declare(lambda order: list(tenants), "prepared", base=base).delay(7)
        assert worker.work() == ["acme"]

    @pytest.mark.parametrize("reason", ["waits", "asks"])
    def test_a_retry_is_sent_while_the_base_class_is_in_the_tenant(self, worker, reason):
        """Otherwise, it has its effect for another tenant, under a key of its own."""

        class TenantTask(DjangoTask):
            tenant = "public"

            def __call__(self, *args, **kwargs):
                with patch.object(self, "tenant", "acme"):
                    return self.run(*args, **kwargs)

            def apply_async(self, *args, **options):
                return super().apply_async(*args, **options | {"headers": {"tenant": self.tenant}})

        def pay(self, order):
            raise InProgress() if reason == "waits" else self.retry()

        worker.declare(pay, reason, base=type("Base", (IdempotentTask, TenantTask), {}), bind=True).delay(7)
        with pytest.raises(Retry):
            worker.work()
        assert worker.next().headers["tenant"] == "acme"

    def test_a_retry_that_the_function_asks_for_is_sent_inside_its_decorators(self, worker, monkeypatch):
        state, sent_in = {"tenant": "public"}, []

        @worker.app.task(base=IdempotentTask, bind=True, shared=False)
        @patch.dict(state, tenant="acme")
        @once(key="{order}", name="tests.tasks.decorated")
        def pay(self, order):
            raise self.retry()

        pay.delay(7)
        monkeypatch.setattr(worker.app, "send_task", lambda *_, **__: sent_in.append(state["tenant"]))
        with pytest.raises(Retry):
            worker.work()
        assert sent_in == ["acme"]

    def test_a_retry_at_a_time_counts_as_the_pause_until_then(self, worker):
        def poll(self, order):
            raise self.retry(eta=datetime.now(UTC) + timedelta(seconds=40))

        worker.declare(poll, "punctual", bind=True, give_up_after=timedelta(seconds=60)).delay(7)
        for end in (Retry, Retry, MaxRetriesExceededError):
            with pytest.raises(end):
                worker.work()

    def test_a_task_waits_even_if_its_function_has_allowed_more_retries(self, worker):
        task = worker.declare(raising(InProgress()), "extended", max_retries=1)
        task.apply_async([7], retries=5)
        with pytest.raises(Retry):
            worker.work()
        assert worker.next().headers["retries"] == 5
        assert not hasattr(task, "override_max_retries"), "Celery would apply it to all later messages"

    def test_a_task_survives_an_outage_after_a_long_pause_of_its_own(self, worker):
        def remind(self, order):
            raise TransactionConflict if self.request.retries else self.retry(countdown=7200)

        worker.declare(remind, "reminding", bind=True).delay(7)
        for pause in (7200, 1):
            with pytest.raises(Retry) as again:
                worker.work()
            assert again.value.when == pause

    def test_the_base_class_of_a_project_limits_the_retries(self, worker):
        base = type("Base", (IdempotentTask, type("Impatient", (DjangoTask,), {"max_retries": 0})), {})
        fail = raising(LookupError("no such order"))
        worker.declare(fail, "impatient", base=base, autoretry_for=(LookupError,)).delay(7)
        with pytest.raises(LookupError, match="no such order"):
            worker.work()

    def test_a_retry_is_not_rolled_back_if_a_subclass_sends_on_commit(self, worker, committed_on_server):
        class OnCommit(IdempotentTask):
            def apply_async(self, *args, **options):
                transaction.on_commit(partial(super().apply_async, *args, **options))

        worker.declare(lambda self, order: self.retry(), "on_commit", base=OnCommit, bind=True).delay(7)
        with pytest.raises(Retry):
            worker.work()
        assert worker.next().headers["retries"] == 1

    def test_a_task_waits_if_its_base_class_finds_the_database_down(self, worker):
        class TenantTask(DjangoTask):
            def __call__(self, order):
                raise db.OperationalError from psycopg.OperationalError("connection refused")

        worker.declare(lambda order: order, "looked_up", base=type("Base", (IdempotentTask, TenantTask), {})).delay(7)
        with pytest.raises(Retry):
            worker.work()
        assert worker.next().payload[0] == [7]

    def test_the_backoff_of_a_base_class_does_not_shorten_a_wait(self, worker):
        """The hour of waiting would be over in seconds."""

        class Backoff(DjangoTask):
            def retry(self, **options):
                return super().retry(**options | {"countdown": 2**self.request.retries})

        worker.declare(raising(InProgress(20)), "backoff", base=type("Base", (IdempotentTask, Backoff), {})).delay(7)
        with pytest.raises(Retry) as again:
            worker.work()
        assert again.value.sig.options["countdown"] == 20

    def test_a_task_that_no_app_has_can_be_run(self):
        class Invoice(IdempotentTask):
            @once(key="{order}", name="tests.tasks.unregistered")
            def run(self, order):
                return order

        assert Invoice().run(7) == 7

    def test_a_base_class_that_retries_after_any_error_sends_no_second_message(self, worker):
        class Stubborn(DjangoTask):
            def __call__(self, *args):
                try:
                    return self.run(*args)
                except Exception as error:
                    raise self.retry(exc=error) from error

        worker.declare(raising(InProgress()), "caught", base=type("Base", (IdempotentTask, Stubborn), {})).delay(7)
        with pytest.raises(Retry):
            worker.work()
        worker.next()
        with pytest.raises(Empty):
            worker.next()

    def test_other_packages_see_the_parameters_of_a_bound_task(self, worker):
        """celery-once makes its lock of them, and would drop the messages of other orders."""
        task = worker.declare(lambda self, order: None, "inspected", bind=True)
        assert list(signature(task.run).parameters) == ["order"]

    def test_a_retry_that_is_no_json_is_not_tried_for_ever(self, worker):
        options = {"bind": True, "autoretry_for": (Exception,)}
        worker.declare(lambda self, order: self.retry(args=[object()]), "unsendable", **options).delay(7)
        with pytest.raises(Reject) as rejected:
            worker.work()
        assert not rejected.value.requeue

    def test_a_retry_whose_countdown_is_the_text_of_a_header_is_not_tried_for_ever(self, worker):
        worker.declare(lambda self, order: self.retry(countdown="60"), "textual", bind=True, max_retries=3).delay(7)
        with pytest.raises(Reject) as rejected:
            worker.work()
        assert not rejected.value.requeue

    def test_a_pause_is_long_enough_for_a_quorum_queue(self, worker):
        worker.declare(raising(InProgress(0.2)), "brief").delay(7)
        with pytest.raises(Retry) as again:
            worker.work()
        assert again.value.when == 1

    def test_a_task_that_no_app_has_yet_can_be_sent(self, worker):
        task = worker.declare(lambda order: order, "known")
        unbound = type("Unbound", (IdempotentTask,), {"name": task.name, "run": staticmethod(task.run)})
        unbound.__bound__, unbound._app, unbound.request_stack = False, task.app, None
        unbound().delay(7)
        assert worker.work() == 7

    @pytest.mark.usefixtures("no_operations")
    def test_a_refusal_fails_the_task_even_if_a_subclass_calls_run(self, worker):
        """Otherwise, the rest of its chain would ship what is not paid."""

        class InContext(IdempotentTask):
            def __call__(self, *args, **kwargs):
                return self.run(*args, **kwargs)

        declined = operation("tests.declined")(lambda op, *, order: op.finish(dict, status=402))
        worker.declare(declined, "declined_in_run", base=InContext, autoretry_for=(Exception,)).delay(order=7)
        with pytest.raises(Declined):
            worker.work()

    @pytest.mark.parametrize(
        ("error", "raised"),
        [(SystemExit(-1), Retry), (MemoryError(), Retry), (CancelledError(), Retry), (SystemExit(-241), SystemExit)],
        ids=repr,
    )
    def test_only_a_signal_ends_the_worker(self, worker, error, raised):
        """Nothing counts the deliveries of a message whose worker has ended."""
        worker.declare(raising(error), "exits").delay(7)
        with pytest.raises(raised):
            worker.work()

    def test_pauses_grow_under_tracing_and_end_before_redis_delivers_again(self, worker):
        worker.app.conf.broker_transport_options = {"visibility_timeout": 60}
        traced = {"headers": {"sentry-trace": "1"}, "idempotency_waited": 1000.0}
        worker.declare(raising(InProgress()), "traced").apply_async([7], headers=traced)
        with pytest.raises(Retry) as again:
            worker.work()
        assert again.value.when == 30

    def test_pauses_end_before_the_record_of_another_message_expires(self, worker, settings):
        settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"RETENTION": timedelta(minutes=2)}
        worker.declare(raising(InProgress()), "brief").apply_async([7], headers={"idempotency_waited": 1000.0})
        with pytest.raises(Retry) as again:
            worker.work()
        assert again.value.when == 60

    @pytest.mark.parametrize(
        ("error", "waited", "raised"),
        [
            (InProgress(), 7000, Retry),
            (InProgress(), 7300, MaxRetriesExceededError),
            (TransactionConflict(), 7000, MaxRetriesExceededError),
        ],
    )
    def test_a_task_outlasts_the_lease_of_a_killed_worker(self, worker, settings, error, waited, raised):
        settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"LEASE": timedelta(hours=2), "RETENTION": timedelta(minutes=10)}
        worker.declare(raising(error), "outlasts").apply_async([7], headers={"idempotency_waited": waited})
        with pytest.raises(raised):
            worker.work()

    def test_a_task_that_loses_its_lease_each_time_ends_and_names_the_option(self, worker):
        worker.declare(raising(LeaseLost()), "fenced").delay(7)
        for _ in range(2):
            with pytest.raises(Retry):
                worker.work()
        with pytest.raises(MaxRetriesExceededError, match="Raise its lease"):
            worker.work()

    def test_a_task_that_gets_its_function_late_is_retried(self, worker):
        class Late(IdempotentTask):
            name = "tests.late"

            def __init__(self):
                self.run = once(key="{order}", name=self.name)(raising(InProgress()))

        worker.app.register_task(Late()).delay(7)
        with pytest.raises(Retry):
            worker.work()

    def test_a_number_is_no_time_to_give_up_after(self, worker):
        with pytest.raises(TypeError, match="must be a timedelta"):
            worker.declare(lambda order: order, "seconds", give_up_after=7200).delay(7)

    def test_a_retry_has_no_headers_for_which_rabbitmq_would_drop_it(self, worker):
        delayed = {"x-death": [{"queue": "celery_delayed_1"}], "x-first-death-reason": "expired", "tenant": "acme"}
        worker.declare(raising(InProgress()), "delayed").apply_async([7], headers=delayed)
        with pytest.raises(Retry) as again:
            worker.work()
        assert again.value.sig.options["headers"].keys() & delayed == {"tenant"}

    def test_a_base_class_that_retries_without_the_error_sends_no_second_message(self, worker):
        class Retrying(IdempotentTask):
            def __call__(self, *args, **kwargs):
                try:
                    return super().__call__(*args, **kwargs)
                except Exception as error:
                    raise self.retry(countdown=1) from error

        worker.declare(raising(InProgress()), "blanket", base=Retrying).delay(7)
        with pytest.raises(Retry):
            worker.work()
        worker.next()
        with pytest.raises(Empty):
            worker.next()

    def test_waiting_is_none_of_the_retries_that_the_project_allows(self, worker):
        worker.declare(raising(InProgress()), "waiting", max_retries=1).delay(7)
        for _ in range(3):
            with pytest.raises(Retry):
                worker.work()
        assert worker.next().headers["retries"] == 0

    def test_a_message_is_delivered_again_if_the_broker_takes_no_new_one(self, worker, monkeypatch, sleep):
        worker.declare(raising(InProgress()), "kept").delay(7)
        monkeypatch.setattr(Signature, "apply_async", Mock(side_effect=OperationalError("the broker is out of memory")))
        with pytest.raises(Reject) as rejected:
            worker.work()
        assert rejected.value.requeue
        sleep.assert_called_once_with(1)

    @pytest.mark.parametrize("catcher", ["nobody", "a decorator", "a base class"])
    def test_a_message_is_delivered_again_if_the_broker_refuses_the_retry_of_the_function(
        self, worker, monkeypatch, sleep, catcher
    ):
        def catch(function):
            @wraps(function)
            def retry_after_errors(self, order):
                try:
                    return function(self, order)
                except Reject as error:
                    raise self.retry() from error

            return retry_after_errors

        @once(key="{order}", name="tests.tasks.asking")
        def ask(self, order):
            raise self.retry(headers=None)

        own = {"__call__": catch(IdempotentTask.__call__)} if catcher == "a base class" else {}
        declare = worker.app.task(base=type("Base", (IdempotentTask,), own), bind=True, shared=False)
        declare(catch(ask) if catcher == "a decorator" else ask).delay(7)
        monkeypatch.setattr(worker.app, "send_task", Mock(side_effect=[OperationalError, "sent outside the tenant"]))
        with pytest.raises(Reject) as rejected:
            worker.work()
        assert rejected.value.requeue

    def test_a_retry_in_an_outbox_is_not_rolled_back_with_the_function(self, worker, monkeypatch):
        worker.declare(lambda self, order: self.retry(), "stored", bind=True).delay(7)
        monkeypatch.setattr(worker.app, "send_task", lambda name, *_, **__: Group.objects.create(name=name))
        with pytest.raises(Retry):
            worker.work()
        assert Group.objects.filter(name="tests.stored").exists()

    def test_a_retry_in_an_outbox_is_not_rolled_back_with_the_transaction_of_a_base_class(self, worker, monkeypatch):
        class AtomicTask(DjangoTask):
            @transaction.atomic
            def __call__(self, *args):
                return self.run(*args)

        base = type("Base", (IdempotentTask, AtomicTask), {})
        protected = once(key="{order}", name="tests.joined", mode=IdempotencyMode.ATOMIC)(raising(InProgress()))
        worker.app.task(base=base, name="tests.joined", shared=False)(protected).delay(7)
        monkeypatch.setattr(worker.app, "send_task", lambda name, *_, **__: Group.objects.create(name=name))
        with pytest.raises(Retry):
            worker.work()
        assert Group.objects.filter(name="tests.joined").exists()

    def test_it_is_given_up_after_a_time_with_the_reason(self, worker, settings):
        settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"LEASE": timedelta(seconds=2)}
        worker.declare(raising(InProgress()), "stuck", give_up_after=timedelta(seconds=4)).delay(7)
        for _ in range(5):  # more often than Celery retries by itself
            with pytest.raises(Retry):
                worker.work()
        with pytest.raises(MaxRetriesExceededError, match=r"tests.stuck gave up after 4 seconds.*InProgress"):
            worker.work()

    def test_hours_in_which_nothing_was_tried_do_not_count(self, worker, monkeypatch):
        """The bank is closed for a night, and then the queue stands still."""
        errors = [OSError(), TransactionConflict(), TransactionConflict()]

        def pay(order):
            if errors:
                raise errors.pop(0)
            return order

        options = {"autoretry_for": (OSError,), "max_retries": 1, "default_retry_delay": 7200}
        worker.declare(pay, "patient", **options).delay(7)
        now = time.time()
        for hours in (0, 2, 4):
            monkeypatch.setattr(time, "time", lambda hours=hours: now + 3600 * hours)
            with pytest.raises(Retry):
                worker.work()
        assert worker.work() == 7

    @pytest.mark.full
    def test_errors_of_the_function_are_retried_as_often_as_the_project_says(self, worker):
        worker.declare(raising(ZeroDivisionError()), "limited", autoretry_for=(Exception,), max_retries=2).delay(7)
        for _ in range(2):
            with pytest.raises(Retry):
                worker.work()
        with pytest.raises(ZeroDivisionError):
            worker.work()

    def test_what_does_not_pass_fails_at_once(self, worker):
        options = {"autoretry_for": (Exception,), "dont_autoretry_for": (OSError,)}
        worker.declare(raising(KeyReused()), "reused", **options).delay(7)
        with pytest.raises(KeyReused):
            worker.work()

    @pytest.mark.parametrize("error", [InProgress, MemoryError])
    def test_arguments_stay_hidden_from_monitors(self, worker, error):
        hidden = {"argsrepr": "(***)", "kwargsrepr": "{***}", "ignore_result": True}
        worker.declare(raising(error()), "hidden").apply_async([7], **hidden)
        with pytest.raises(Retry):
            worker.work()
        assert hidden.items() <= worker.next().headers.items()

    def test_a_message_of_another_producer_leaves_ignore_result_to_the_task(self, worker):
        task = worker.declare(raising(InProgress()), "foreign", ignore_result=True)
        task.push_request(id="an-id", args=[7], kwargs={}, called_directly=False)
        with pytest.raises(Retry):
            task(7)
        task.pop_request()
        assert worker.next().headers["ignore_result"] is True

    def test_other_errors_are_retried_as_the_project_says(self, worker):
        worker.declare(raising(OSError()), "failing", autoretry_for=(OSError,)).delay(7)
        for _ in range(5):
            with pytest.raises(Retry):
                worker.work()

    def test_without_a_broker_the_caller_gets_the_error(self, worker):
        worker.app.conf.task_always_eager = True
        busy = worker.declare(raising(InProgress()), "eager")
        with pytest.raises(InProgress):
            busy.delay(7).get()
        with pytest.raises(InProgress):
            busy(7)
        assert busy.request.retries == 0

    def test_an_eager_task_that_retries_itself_runs_once(self, worker):
        orders = []

        def pay(self, order):
            orders.append(order)
            raise self.retry(countdown=60)

        worker.app.conf.task_always_eager = True
        with pytest.raises(MaxRetriesExceededError, match="is eager"):
            worker.declare(pay, "retrying", bind=True).delay(7).get()
        assert orders == [7]


def test_without_celery_the_module_can_be_imported_and_its_names_tell_of_the_extra(monkeypatch):
    """Other queues import the module ``tasks`` of each installed app."""
    monkeypatch.setitem(sys.modules, "celery", None)
    monkeypatch.delitem(sys.modules, "django_idempotency.celery_tasks")
    monkeypatch.delitem(sys.modules, "django_idempotency.celery_tasks.idempotent_task")
    monkeypatch.delitem(sys.modules, "django_idempotency.internals.celery")
    spec = find_spec("django_idempotency.tasks")
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    assert not hasattr(module, "__path__")
    with pytest.raises(ImportError, match='the extra "celery" installs'):
        module.IdempotentTask  # noqa: B018


def test_a_task_without_a_key_is_refused(worker):
    def plain(order):
        return order

    with pytest.raises(TypeError, match=r"tests\.plain has no key.*@once\(key="):
        worker.app.task(base=IdempotentTask, name="tests.plain", shared=False, lazy=False)(plain)
    inherits = type("Inherits", (type("Plain", (), {"run": plain}), IdempotentTask), {})
    with pytest.raises(TypeError, match="Inherits has no key"):
        worker.app.register_task(inherits)


def test_a_message_with_wrong_arguments_is_refused_where_it_is_sent(worker):
    with pytest.raises(TypeError, match="missing 1 required positional argument: 'order'"):
        worker.declare(lambda order: order, "checked").delay()


def test_an_annotation_that_would_remove_the_key_is_refused(worker):
    worker.app.conf.task_annotations = {"tests.annotated": {"@run": Mock()}}
    with pytest.raises(TypeError, match='Annotate "@__call__" instead'):
        worker.declare(lambda order: order, "annotated", lazy=False)


@pytest.mark.django_db
def test_an_annotation_of_the_call_runs_for_each_message(worker):
    seen = []
    annotation = {"@__call__": lambda call: lambda *args: seen.append("message") or call(*args)}
    worker.app.conf.task_annotations = {"tests.timed": annotation}
    task = worker.declare(lambda order: seen.append("effect"), "timed")
    for _ in range(2):
        task.delay(7)
        worker.work()
    assert seen == ["message", "effect", "message"]


@pytest.mark.full
@pytest.mark.django_db(transaction=True)
@pytest.mark.skipif("db.connection.vendor != 'postgresql'", reason="only PostgreSQL limits silence")
@pytest.mark.parametrize(("max_retries", "runs"), [(0, 1), (1, 2), (None, 3)])
def test_a_task_that_is_silent_for_too_long_ends_and_names_the_option(worker, settings, max_retries, runs):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | dict.fromkeys(["LEASE", "RENEWAL_CAP"], timedelta(seconds=1))
    worker.declare(lambda order: outlast_the_limit(), f"silent_{runs}", max_retries=max_retries).delay(7)
    for _ in range(runs - 1):
        with pytest.raises(Retry):
            worker.work()
    with pytest.raises(SilentTooLong, match="RENEWAL_CAP"):
        worker.work()
    with pytest.raises(Empty):
        worker.next()
