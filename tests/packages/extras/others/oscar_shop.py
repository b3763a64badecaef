"""A shop of django-oscar-api, protected for customers and guests. It prints what its buyers get, as JSON."""

import json
from concurrent.futures import ThreadPoolExecutor
from copy import deepcopy
from functools import partial
from uuid import uuid4

import django
import environ
import oscar
from django.conf import settings
from oscar import defaults

APPS = [app for app in oscar.INSTALLED_APPS if app != "sorl.thumbnail"]

settings.configure(
    **{name: value for name, value in vars(defaults).items() if name.isupper()} | {"OSCAR_ALLOW_ANON_CHECKOUT": True},
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": environ.Env().db() | {"ATOMIC_REQUESTS": True}},  # as Oscar recommends
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    HAYSTACK_CONNECTIONS={"default": {"ENGINE": "haystack.backends.simple_backend.SimpleEngine"}},
    INSTALLED_APPS=[*APPS, "rest_framework", "oscarapi", "django_idempotency"],
    MIDDLEWARE=[
        "oscarapi.middleware.HeaderSessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "oscar.apps.basket.middleware.BasketMiddleware",
    ],
    OSCARAPI_BLOCK_ADMIN_API_ACCESS=False,
    ROOT_URLCONF=__name__,
    SECRET_KEY="only for this test",
    SITE_ID=1,
)
django.setup()

from django.apps import apps  # noqa: E402
from django.contrib.auth.models import User  # noqa: E402
from django.core import checks  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db.models.signals import pre_save  # noqa: E402
from django.test import Client  # noqa: E402
from django.urls import include, path  # noqa: E402
from oscar.test.factories import create_product  # noqa: E402

from django_idempotency import IdempotencyPolicy  # noqa: E402
from django_idempotency.scopes import by_user_or_session  # noqa: E402
from django_idempotency.urls import protect  # noqa: E402
from django_idempotency.urls.discovery.endpoints import find_endpoints  # noqa: E402

Order = apps.get_model("order", "Order")

policy = IdempotencyPolicy(required=False, scope=by_user_or_session, allow_anonymous=True)
urlpatterns = [path("api/", protect(include("oscarapi.urls"), policy, mode="atomic", exclude=["api-login"]))]


def make_customer():
    client = Client()
    client.force_login(User.objects.create(username=uuid4().hex))
    return client


BUYERS = {
    "customer": make_customer,
    "guest with a cookie": Client,
    "guest with a header": lambda: Client(headers={"Session-Id": f"SID:ANON:testserver:{uuid4().hex}"}),
}


def post(client, url, data):
    # All buyers send the same key, and none may get the response of another.
    return client.post(url, data, "application/json", headers={"Idempotency-Key": "k"})


def repeat(send, send_again):
    return [send(), send_again()]


def race(send, send_again):
    """Send the duplicate on another connection, when the first request is about to store its order."""
    duplicates = []

    def interrupt(**_):
        pre_save.disconnect(interrupt, Order)
        with ThreadPoolExecutor() as pool:
            duplicates.append(pool.submit(send_again).result())

    pre_save.connect(interrupt, Order)
    return [send(), *duplicates, send_again()]


def buy(client, product, attempts):
    added = post(client, "/api/basket/add-product/", {"url": f"/api/products/{product.pk}/", "quantity": 1})
    assert added.status_code == 200, added.content
    twin = Client(**client.defaults)
    twin.cookies = deepcopy(client.cookies)  # It never sees the first response.
    before, data = Order.objects.count(), {"basket": added.json()["url"], "guest_email": "ann@example.com"}
    responses = attempts(*(partial(post, each, "/api/checkout/", data) for each in (client, twin)))
    return {
        "statuses": [each.status_code for each in responses],
        "orders": Order.objects.count() - before,
        "same body": responses[0].content == responses[-1].content,
    }


def main():
    # The migrations of Oscar take much longer than creating its tables.
    settings.MIGRATION_MODULES = {app.label: None for app in apps.get_app_configs() if app.name != "django_idempotency"}
    call_command("migrate", run_syncdb=True, verbosity=0)
    product = create_product(price=10, num_in_stock=100)
    results = {
        attempts.__name__: {name: buy(make(), product, attempts) for name, make in BUYERS.items()}
        for attempts in (repeat, race)
    }
    results["unprotected"] = sorted({each.url for each in find_endpoints() if not each.is_protected})
    results["checks"] = [str(each) for each in checks.run_checks(tags=["idempotency"])]
    print(json.dumps(results))


if __name__ == "__main__":
    main()
