"""A view in AT_MOST_ONCE mode whose authentication writes. It notes each run in a file, which no rollback undoes."""

import os
import time
from pathlib import Path
from uuid import uuid4

from django.contrib.auth.models import Group
from django.urls import path
from rest_framework.authentication import TokenAuthentication
from rest_framework.views import APIView

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin

from .charges_urls import deposit, urlpatterns as charges


class NotesVisit(TokenAuthentication):
    def authenticate(self, request):
        Group.objects.create(name=f"visit {uuid4()}")
        time.sleep(0.05)  # as the hash of a password takes, so that requests overlap
        return super().authenticate(request)


class Deposits(IdempotencyMixin, APIView):
    authentication_classes = (NotesVisit,)
    idempotency_policy = IdempotencyPolicy(mode="at_most_once")

    def post(self, request):
        with Path(os.environ["FILE_OF_RUNS"]).open("a") as runs:
            runs.write(f"{request.data['reference']}\n")
        return deposit(request)


urlpatterns = [path("at_most_once/deposits/", Deposits.as_view()), *charges]
