"""The outbox on real brokers, with senders that are killed or cut off."""

import os
import signal
import subprocess
import sys

from django_idempotency.models import StagedTask
from tests.support.payments import invoices
from tests.support.payments.card_payments import let_time_pass
from tests.support.processes.broker_proxy import BrokerProxy
from tests.support.processes.servers import url_of_tests
from tests.support.timing.waiting import eventually

PLACE = "import django; django.setup(); from tests.support.payments.invoice_tasks import place; place({})"


def test_each_committed_intent_has_one_effect_and_no_other_has_any(start, broker):
    def place(order, kill_at=None, url=broker.url):
        environment = {
            "DJANGO_SETTINGS_MODULE": "tests.support.sites.celery_settings",
            "DATABASE_URL": url_of_tests(),
            "CELERY_BROKER_URL": url,
            # The outbox has to ask for confirmations by itself.
            **({} if broker.options else {"CELERY_BROKER_TRANSPORT_OPTIONS": '{"confirm_publish": false}'}),
            "IDEMPOTENCY_FAILPOINTS_ENABLED": "true",
            "IDEMPOTENCY_FAILPOINTS": f"{kill_at}:kill" if kill_at else "",
        }
        # A busy machine may need more than a second to connect.
        patient = "import django_idempotency.outbox.dispatching as s; s._PATIENCE_SECONDS = 60; place("
        code = PLACE.format(order).replace("place(", patient if kill_at else "place(")
        return subprocess.call([sys.executable, "-c", code], env=os.environ | broker.environment | environment)

    for order, point in enumerate(["before_seal", "before_hooks", "after_sent"]):
        assert place(order, kill_at=point) == -signal.SIGKILL
    for order, fault in enumerate(["down", "hangs"], 3):
        with BrokerProxy(broker.url) as proxy:
            proxy.fault = fault
            assert place(order, url=proxy.url) == 0
    assert sorted(StagedTask.objects.values_list("failures", flat=True)) == [0, 0, 1, 1]

    let_time_pass()
    # Before a worker can report on the task that was sent, so that it is delivered twice.
    environment = {"DJANGO_SETTINGS_MODULE": "tests.support.sites.celery_settings", "DATABASE_URL": url_of_tests()}
    sweep = [sys.executable, "-m", "django", "idempotency", "sweep"]
    subprocess.run(sweep, env=os.environ | broker.environment | environment, check=True)
    worker = start("worker", LOG_LEVEL="INFO")
    eventually(lambda: worker.log().count("succeeded in") >= 5, "five deliveries end", within=90)
    eventually(lambda: all(map(invoices.written, range(1, 5))), "all have an effect")
    assert [invoices.written(order) for order in range(5)] == [0, 1, 1, 1, 1]
    eventually(lambda: not StagedTask.objects.exists(), "the worker has reported on all")
