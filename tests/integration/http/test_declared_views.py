"""What follows from the way in which a view and its operation are declared."""

from datetime import timedelta
from functools import partial

import pytest
from django.contrib.auth.models import Group
from django.http import JsonResponse
from django.test import RequestFactory
from django.utils import timezone
from rest_framework.views import APIView

from django_idempotency import IdempotencyPolicy, operations
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.http import idempotent_view, validation
from django_idempotency.keys import from_header
from django_idempotency.models import IdempotencyKey

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

protect = partial(idempotent_view, scope=lambda request: "ann")


@pytest.fixture(autouse=True)
def own_names(monkeypatch):
    monkeypatch.setattr(validation, "_named_views", {})


def make_group():
    return {"id": Group.objects.create(name=f"group {Group.objects.count()}").pk}


def pay(request):
    return JsonResponse(make_group(), status=201)


def send(view):
    headers = {"Idempotency-Key": "k", "X-Key": "other"}
    return view(RequestFactory().post("/", {}, content_type="application/json", headers=headers))


def record_of_two_attempts(view):
    first, retry = send(view), send(view)
    assert (first.status_code, retry.content, Group.objects.count()) == (201, first.content, 1)
    return IdempotencyKey.objects.get()


def days_left(record):
    return round((record.expires_at - timezone.now()) / timedelta(days=1))


def test_a_key_hook_that_omits_the_policy_reads_the_key_by_that_of_the_view():
    class Pay(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(scope=lambda request: "ann", key=from_header("X-Key"))
        permission_classes = ()
        post = staticmethod(pay)

        def get_idempotency_key(self, request, policy=None):
            return f"a-{super().get_idempotency_key(request)}"

    assert record_of_two_attempts(Pay.as_view()).key == "a-other"


def test_a_key_hook_that_omits_the_policy_reads_the_key_where_the_handler_has_it():
    class Pay(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(scope=lambda request: "ann")
        permission_classes = ()

        @idempotent(key=from_header("X-Key"))
        def post(self, request):
            return pay(request)

        def get_idempotency_key(self, request, policy):
            return f"a-{super().get_idempotency_key(request)}"

    assert record_of_two_attempts(Pay.as_view()).key == "a-other"


def test_a_key_hook_that_takes_no_policy_is_refused():
    with pytest.raises(TypeError, match="request, policy"):

        class Pay(IdempotencyMixin, APIView):
            def get_idempotency_key(self, request):
                return "k"


def phased_view(retention, **fields):
    charge = operations.operation("old.kept", retention=retention)(lambda op: op.finish(make_group, status=201))
    return protect(mode="phased", **fields)(lambda request: JsonResponse(charge().data, status=201))


def test_a_retention_on_the_operation_alone_counts(no_operations):
    assert days_left(record_of_two_attempts(phased_view(timedelta(days=3)))) == 3


def test_an_operation_cannot_shorten_the_retention_of_a_view_that_refuses_late_requests(no_operations):
    assert days_left(record_of_two_attempts(phased_view(timedelta(hours=1), refuse_late=True))) == 1


def local_view():
    def view(request):
        return pay(request)

    return view


class Shop:
    def pay(self, request):
        return pay(request)


@pytest.mark.parametrize(
    ("make", "name"),
    [
        (local_view, f"{__name__}.local_view.<locals>.view"),
        (lambda: Shop().pay, f"{__name__}.Shop.pay"),
        (lambda: partial(Shop.pay, Shop()), "functools.partial"),
    ],
)
def test_only_the_second_view_of_a_name_is_refused(make, name):
    view = make()
    protect(view)
    assert record_of_two_attempts(protect(view)).scope == f"ann {name}:POST"
    with pytest.raises(TypeError, match="endpoint="):
        protect(make())
