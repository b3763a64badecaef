"""The API that the tests of Django Ninja share."""

from django.urls import path
from ninja import NinjaAPI, Schema
from ninja.security import APIKeyHeader, django_auth

from django_idempotency.ninja import idempotent
from tests.acceptance.scenarios.site import effect


class Payment(Schema):
    amount: int


def add_payments(to):
    """Declare an operation that has an effect, on an API or a router."""

    @to.post("/pay")
    @idempotent(endpoint="pay")
    def pay(request, payment: Payment):
        return {"row": str(effect().pk), "amount": payment.amount}


def add_api(site, **options):
    """An API at /api/. Its URLs are added when the test has declared its operations."""
    api = NinjaAPI(**{"auth": django_auth, "urls_namespace": "tested"} | options)
    return api, lambda: site.urlpatterns.append(path("api/", api.urls))


class ApiKey(APIKeyHeader):
    """What a project writes: each key is a caller, unless it is revoked."""

    param_name = "X-Key"
    revoked: tuple[str, ...] = ()

    def authenticate(self, request, key):
        return None if key in (None, *self.revoked) else key


def new():
    """A new function each time: Ninja leaves its marks on them."""

    def acts(request):
        effect()

    acts.__qualname__ = "acts"  # as if it stood in the module itself
    return acts
