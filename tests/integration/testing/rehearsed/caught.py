"""A view that catches a unique violation without a block. With a key, that fails only inside a ``TestCase``."""

from contextlib import suppress

from django.contrib.auth.models import User
from django.db import IntegrityError
from django.http import JsonResponse
from django.test import TestCase, override_settings
from django.urls import path

from django_idempotency.http import idempotent_view


def add_twice(request):
    with suppress(IntegrityError):
        User.objects.create(username=request.user.username)
    return JsonResponse({})


urlpatterns = [path(mode, idempotent_view(mode=mode, endpoint=mode)(add_twice)) for mode in ("atomic", "at_most_once")]


@override_settings(ROOT_URLCONF=__name__)
class Views(TestCase):
    def setUp(self):
        self.client.force_login(User.objects.create(username="customer"))
        self.client.raise_request_exception = False

    def test_atomic(self):
        self.client.post("/atomic")

    def test_at_most_once(self):
        self.client.post("/at_most_once")
