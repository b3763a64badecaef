"""A project in a process of its own, on one node of Galera. The test calls these functions there."""

import logging
from logging.handlers import BufferingHandler
from typing import NamedTuple
from unittest.mock import patch

import django
from django.conf import settings
from django.core.management import CommandError, call_command
from django.db import connection
from django.http import JsonResponse
from django.test import Client
from django.urls import path

VIEWS = ("atomic", "drf", "leased", "phased")

urlpatterns = []
calls = []
log = BufferingHandler(capacity=1000)


class Reply(NamedTuple):
    status: int
    body: bytes
    complaints: list[str]
    calls: list[str]


def start(socket):
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": {"ENGINE": "django.db.backends.mysql", "NAME": "shop", "USER": "root", "HOST": socket}},
        IDEMPOTENCY={"COUNTS": False},  # Their writes can collide too, which is logged beside any request.
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django_idempotency"],
        ROOT_URLCONF=__name__,
        SECRET_KEY="of a test",
    )
    django.setup()
    logging.getLogger("django_idempotency").addHandler(log)
    urlpatterns.extend(path(f"{name}/<key>", view, name=name) for name, view in zip(VIEWS, build_views(), strict=True))


def migrate():
    call_command("migrate", "django_idempotency", verbosity=0)
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE booking (id int AUTO_INCREMENT PRIMARY KEY, intent text)")


def index_large_table():
    """Migrate as if one key were too many. Return the statements that the refusal asks for, if there is one."""
    with patch("django_idempotency.storage.backlog_indexes._MOST_ROWS_ON_GALERA", 0):
        try:
            call_command("migrate", "django_idempotency", verbosity=0)
        except CommandError as error:
            return str(error).splitlines()[-1].split(";")[:-1]
    return []


def remove_indexes():
    call_command("migrate", "django_idempotency", "0005", verbosity=0)


def book(intent):
    with connection.cursor() as cursor:
        # The test can stop a view here. Through Django's cursor, this lock would cause a warning.
        with connection.wrap_database_errors:
            cursor.cursor.execute("SELECT GET_LOCK('gate', 60), RELEASE_LOCK('gate')")
        cursor.execute("INSERT INTO booking (intent) VALUES (%s)", [intent])
        return {"id": cursor.lastrowid}


def build_views():
    from rest_framework.response import Response
    from rest_framework.views import APIView

    from django_idempotency import IdempotencyMode, IdempotencyPolicy
    from django_idempotency.drf import IdempotencyMixin
    from django_idempotency.http import idempotent_view
    from django_idempotency.operations import operation

    def anybody(request):
        return "anybody"

    def order(request, key):
        return JsonResponse(book(key), status=201)

    class Orders(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(scope=anybody)

        def post(self, request, key):
            return Response(book(key), status=201)

    @operation("shop.pay", downstream_takes_keys=True)
    def payment(op, *, intent):
        booking = op.phase("book", lambda: book(intent))
        op.call("charge", calls.append)
        return op.finish(lambda: booking, status=201)

    def pay(request, key):
        return JsonResponse(payment(intent=key).data, status=201)

    return (
        idempotent_view(scope=anybody)(order),
        Orders.as_view(),
        idempotent_view(scope=anybody, mode=IdempotencyMode.LEASED)(order),
        idempotent_view(scope=anybody, mode=IdempotencyMode.PHASED)(pay),
    )


def post(view, key):
    log.flush()
    calls.clear()
    response = Client().post(f"/{view}/{key}", {}, "application/json", headers={"Idempotency-Key": key})
    return Reply(response.status_code, response.content, [log.format(each) for each in log.buffer], calls)


def reconnect():
    connection.close()
