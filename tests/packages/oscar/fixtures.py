"""The shop, its database and its broker. Only ``conftest`` imports this, and only if Oscar is installed."""

from types import SimpleNamespace
from unittest.mock import patch

import pytest
from celery import Celery
from django.apps import apps
from django.db import connection
from django.test import override_settings
from django.test.utils import setup_databases, teardown_databases
from stripe import StripeClient

from django_idempotency.models import StagedTask
from example_project.oscar_checkout import views
from example_project.oscar_checkout.account import intents

from . import plain_hook
from .shop import Visit, make_urls, read_capture_method, sweep_and_work
from .stand_in import StandInWithHolds


@pytest.fixture(scope="session")
def database(django_test_environment, django_db_blocker):
    """One for all tests, each with its own customer. To migrate or empty Oscar's tables takes much longer."""
    labels = [app.label for app in apps.get_app_configs() if app.name != "django_idempotency"]
    with django_db_blocker.unblock():
        with override_settings(MIGRATION_MODULES=dict.fromkeys(labels)):
            databases = setup_databases(verbosity=0, interactive=False, serialized_aliases=[])
        yield
        teardown_databases(databases, verbosity=0)


@pytest.fixture(scope="session")
def shop(database, tmp_path_factory):
    queue = tmp_path_factory.mktemp("queue")  # The broker is a folder, which all forks share.
    folders = {"data_folder_in": queue, "data_folder_out": queue, "control_folder": tmp_path_factory.mktemp("control")}
    Celery(broker="filesystem://", broker_transport_options=folders, fixups=[]).set_default()
    with StandInWithHolds() as stripe, override_settings(MEDIA_ROOT=tmp_path_factory.mktemp("media")):
        stripe.capture_method_of_the_page = read_capture_method()
        shop = SimpleNamespace(
            queue=queue,
            stripe=stripe,
            plain=make_urls(plain_hook.PaymentDetailsView),
            safe=make_urls(views.PaymentDetailsView),
        )
        local = StripeClient("sk_test_none", max_network_retries=2, base_addresses={"api": stripe.url})
        with override_settings(ROOT_URLCONF=shop.safe), patch.dict(vars(intents), vars(local.v1.payment_intents)):
            warm_up(Visit(stripe, "EUR"))
            yield shop


def warm_up(visit):
    """Load the modules and templates here, or each fork would load them again."""
    visit.post("declined")
    visit.post("card")
    sweep_and_work()
    visit.check_charges()


@pytest.fixture
def enter(shop, settings, monkeypatch):
    """Return a function that begins a visit."""
    monkeypatch.setattr("stripe._http_client.HTTPClient._sleep_time_seconds", lambda *args, **kwargs: 0)
    shop.stripe.reset()
    StagedTask.objects.all().delete()
    for message in shop.queue.iterdir():
        message.unlink()

    def begin(currency="EUR", *, is_atomic=False, urls=shop.safe):
        if urls is not shop.safe:
            settings.ROOT_URLCONF = urls
            monkeypatch.setattr(shop.stripe, "capture_method_of_the_page", "automatic")
        monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", is_atomic)
        return Visit(shop.stripe, currency)

    return begin


@pytest.fixture(params=["euros", "yen with ATOMIC_REQUESTS"])
def visit(request, enter):
    return enter() if request.param == "euros" else enter("JPY", is_atomic=True)
