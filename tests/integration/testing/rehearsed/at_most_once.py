"""Views that a transaction around them would harm, in the mode that gives them none."""

from contextlib import suppress

from django.contrib.auth.models import Group, User
from django.db import IntegrityError, transaction
from django.http import JsonResponse
from django.test import TransactionTestCase, override_settings
from django.urls import path
from rest_framework.exceptions import ValidationError
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency.urls import protect

from .urls import notify


def early(request):
    Group.objects.create(name="early")
    notify.delay()
    return JsonResponse({})


def durable(request):
    with transaction.atomic(durable=True):
        Group.objects.create(name="durable")
    return JsonResponse({})


def caught(request):
    with suppress(IntegrityError):
        User.objects.create(username=request.user.username)
    return JsonResponse({"users": User.objects.count()})


def misusing(request):
    """Fails in the same way without a key."""
    transaction.set_rollback(True)


class Hiding(APIView):
    def post(self, request):
        raise RuntimeError

    def handle_exception(self, exc):
        return Response({"error": True})


def refusing(request):
    return JsonResponse({}, status=400)


class Declining(Hiding):
    def post(self, request):
        raise ValidationError


FUNCTIONS = (early, durable, caught, misusing, refusing)

urlpatterns = protect(
    [
        *(path(view.__name__, view) for view in FUNCTIONS),
        path("hiding", Hiding.as_view()),
        path("declining", Declining.as_view()),
    ],
    mode="at_most_once",
)


@override_settings(ROOT_URLCONF=__name__)
class Views(TransactionTestCase):
    def test_each_view_answers_as_without_a_key(self):
        self.client.force_login(User.objects.create(username="customer"))
        self.client.raise_request_exception = False
        names = ("early", "durable", "caught", "misusing", "hiding", "refusing", "declining")
        statuses = [self.client.post(f"/{name}").status_code for name in names]
        assert statuses == [200, 200, 200, 500, 200, 400, 200], statuses
