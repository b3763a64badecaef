"""An API of Django Ninja that one line protects, and its tests."""

from django.contrib.auth.models import User
from django.test import TestCase
from django.urls import path
from ninja import NinjaAPI, Router
from ninja.security import django_auth

from django_idempotency.ninja import idempotency_exempt, idempotent


def make_router(name):
    router = Router()
    router.add_decorator(idempotent(endpoint=name), mode="view")

    @router.post("/")
    async def create(request): ...

    return router


api = NinjaAPI(auth=django_auth)
api.add_decorator(idempotent(), mode="view")
api.add_router("/invoices", make_router("invoices"))
api.add_router("/refunds", make_router("refunds"))


@api.post("/pay")
def pay(request): ...


@api.post("/staff", auth=lambda request: None)
def staff(request): ...


@api.post("/login", auth=None)
@idempotency_exempt
def login(request): ...


urlpatterns = [path("", api.urls)]


class Rehearsed(TestCase):
    def test_the_operations(self):
        self.client.force_login(User.objects.create(username="customer"))
        statuses = [self.client.post(to).status_code for to in ("/pay", "/invoices/", "/login", "/staff")]
        assert statuses == [200, 200, 200, 401]
