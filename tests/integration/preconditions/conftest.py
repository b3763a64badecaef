"""Models and a shop for the tests of preconditions. Their helpers are imported late: the tier `quick` needs few."""

from types import SimpleNamespace
from uuid import uuid4

import pytest
from django.db import connections
from django.db.utils import ConnectionHandler

from django_idempotency.drf import IdempotencyMixin


@pytest.fixture(params=[(), (IdempotencyMixin,)], ids=["alone", "keyed"])
def serve_model(request, settings):
    from tests.support.sites.versioned import prepare_serving

    return prepare_serving(settings, request.param)


@pytest.fixture
def model(make_model):
    model = make_model()
    model.objects.create(pk=1)
    return model


@pytest.fixture
def replicated(make_model, settings):
    """A model that is read from a replica, which has the order 1 and never catches up."""
    model = make_model()
    entries = {"default": {}, "replica": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
    replica = connections["replica"] = ConnectionHandler(entries)["replica"]
    with replica.schema_editor() as editor:
        editor.create_model(model)
    for alias in entries:
        model.objects.using(alias).create(pk=1)
    router = SimpleNamespace(
        db_for_read=lambda asked, **_: "replica" if asked is model else None, db_for_write=lambda *_, **__: "default"
    )
    settings.DATABASE_ROUTERS = [router]
    yield model
    replica.connection.close()
    del connections["replica"]


@pytest.fixture
def shop(request, make_model, no_operations, late_writes_as_in_production):
    from tests.support.payments.order_programs import Shop
    from tests.support.sites.versioned import concurrency_fields

    fields = {"version": concurrency_fields.AutoIncVersionField()} if hasattr(request, "param") else {}
    shop = Shop(make_model(f"Order{uuid4().hex[:8]}", **fields), make_model("Related"))
    shop.begin_again()
    return shop
