"""The code of the guide "Write an operation", as it is printed there, against a warehouse that speaks HTTP."""

import json
import sys
import threading
from datetime import timedelta
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import ModuleType
from unittest.mock import patch

import pytest
from celery.exceptions import Retry
from django.contrib.auth.models import User
from django.db import connection, models
from django.test.utils import isolate_apps
from django.urls import path
from django.utils import timezone
from rest_framework.test import APIClient

from django_idempotency import functions
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Declined
from django_idempotency.testing import recover_operations
from tests.support.repository.recipes import find_recipe

pytestmark = [pytest.mark.full, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("no_operations")]

HANGS_UP = None
SHIPPED = ("shipped", "parcel-1")


class Warehouse(BaseHTTPRequestHandler):
    """Answers with the next of ``server.failures``. After a 500 or a hang-up, it has made the parcel anyway."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        parcels = self.server.parcels
        status = self.server.failures.pop(0) if self.server.failures else 201
        answer = {}
        if status in (201, 500, HANGS_UP):
            answer["id"] = parcels.setdefault(self.headers["Idempotency-Key"], f"parcel-{len(parcels) + 1}")
        if status is not HANGS_UP:
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(answer).encode())

    def log_message(self, *args):
        pass


@pytest.fixture
def warehouse(settings, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), Warehouse) as server:
        server.parcels, server.failures = {}, []
        settings.WAREHOUSE_URL = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def order():
    with isolate_apps():

        class Order(models.Model):
            status = models.CharField(max_length=20, default="new")
            parcel = models.CharField(max_length=20)

            class Meta:
                app_label = "shipping"

            def __str__(self):
                return self.status

    with connection.schema_editor() as editor:
        editor.create_model(Order)
    yield Order.objects.create()
    with connection.schema_editor() as editor:
        editor.delete_model(Order)


@pytest.fixture
def app(order, warehouse, worker, settings, monkeypatch):
    """Run the guide's blocks as the modules of the app ``shop``."""
    shop = ModuleType("shop")
    monkeypatch.setitem(sys.modules, "shop", shop)
    for name in ("models", "operations", "views", "tasks", "urls"):
        module = ModuleType(f"shop.{name}")
        module.__package__ = "shop"
        setattr(shop, name, module)
        monkeypatch.setitem(sys.modules, module.__name__, module)
    shop.models.Order = type(order)
    with patch("celery.shared_task", partial(worker.app.task, shared=False)), patch.dict(functions._functions):
        for name in ("operations", "views", "tasks"):
            exec(find_recipe("write-an-operation.md", f"# shop/{name}.py"), vars(getattr(shop, name)))
        shop.urls.urlpatterns = [path("orders/<int:pk>/ship/", shop.views.ShipView.as_view())]
        settings.ROOT_URLCONF = shop.urls
        with shop.operations.client:
            yield shop


@pytest.fixture
def ship(app, order):
    client = APIClient()
    client.force_authenticate(User.objects.create(username="ann", is_staff=True))
    return lambda key: client.post(f"/orders/{order.pk}/ship/", headers={"Idempotency-Key": key})


def read_state(order):
    order.refresh_from_db()
    return order.status, order.parcel


def let_leases_expire():
    IdempotencyKey.objects.filter(state="in_flight").update(lease_expires_at=timezone.now() - timedelta(minutes=1))


def test_a_retry_is_replayed_and_a_second_key_ships_nothing(ship, order, warehouse):
    first, retry, other = ship("a"), ship("a"), ship("b")
    assert [first.status_code, retry.status_code, other.status_code] == [201, 201, 409]
    assert first.json() == retry.json() == {"parcel": "parcel-1"}
    assert (read_state(order), len(warehouse.parcels)) == (SHIPPED, 1)


def test_a_refusal_is_replayed_and_a_new_key_can_ship_the_order(ship, order, warehouse):
    warehouse.failures = [422]
    assert [ship("a").status_code, ship("a").status_code] == [422, 422]
    assert read_state(order) == ("new", "")
    assert ship("b").status_code == 201


@pytest.mark.parametrize("failure", [HANGS_UP, 500, 429])
@pytest.mark.parametrize("is_swept", [False, True])
def test_a_retry_or_the_sweeper_ships_one_parcel_after_a_failure(ship, order, warehouse, failure, is_swept):
    warehouse.failures = [failure]
    assert ship("a").status_code == 503
    assert read_state(order) == ("shipping", "")
    if is_swept:
        recover_operations(after=timedelta(minutes=1))
        assert read_state(order) == SHIPPED
    let_leases_expire()
    assert ship("a").status_code == 201
    assert (read_state(order), len(warehouse.parcels)) == (SHIPPED, 1)


def test_the_order_is_reopened_if_the_warehouse_cannot_be_reached_for_five_minutes(ship, order, warehouse):
    warehouse.shutdown()
    warehouse.server_close()
    assert ship("a").status_code == 503
    recover_operations(after=timedelta(minutes=5))
    assert (ship("a").status_code, read_state(order)) == (422, ("new", ""))


def test_the_task_ships_one_parcel_after_a_lost_answer_and_a_second_message(app, order, warehouse, worker):
    warehouse.failures = [HANGS_UP]
    app.tasks.ship_in_background.delay(order=order.pk)
    with pytest.raises(Retry):
        worker.work()
    let_leases_expire()
    worker.work()
    app.tasks.ship_in_background.delay(order=order.pk)
    worker.work()
    assert app.tasks.ship_once(order=order.pk).data == {"parcel": "parcel-1"}
    assert (read_state(order), len(warehouse.parcels)) == (SHIPPED, 1)


def test_each_task_for_a_refused_order_fails_with_the_recorded_refusal(app, order, warehouse, worker):
    warehouse.failures = [422]
    for _ in range(2):
        app.tasks.ship_in_background.delay(order=order.pk)
        with pytest.raises(Declined):
            worker.work()
    assert (read_state(order), warehouse.parcels) == (("new", ""), {})


def test_the_task_does_not_ship_an_order_that_the_view_has_shipped(app, ship, order, warehouse):
    assert ship("a").status_code == 201
    assert app.tasks.ship_once(order=order.pk).status == 409
    assert len(warehouse.parcels) == 1


def test_the_printed_test_passes(app):
    printed = {"__package__": "shop"}
    exec(find_recipe("write-an-operation.md", "# shop/tests.py"), printed)
    printed["test_an_order_is_shipped_once_after_a_lost_answer"](db=None)
