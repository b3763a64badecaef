"""What runs in the process of a contender."""

from functools import cache, partial
from itertools import count
from uuid import uuid4

from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.db import connection, models
from django.test import Client, override_settings
from django.urls import path
from rest_framework import serializers

from .. import callgrind
from ..worker import Caller, time_requests
from .rows import ROWS, UNPROTECTED

WARM_UP_REQUESTS = 20
"""Python specializes its bytecode only after some calls, and the driver and the package fill their caches."""

PROTECTED_VIEWS = 20

_LOGIN_MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]

_view_numbers = count()


def send(name, requests=1):
    """Send requests of a row, on its kind of connection."""
    caller, conn_max_age = _build_caller(name), ROWS[name].case.conn_max_age
    if connection.settings_dict["CONN_MAX_AGE"] != conn_max_age:
        connection.close()
        connection.settings_dict["CONN_MAX_AGE"] = conn_max_age
    for _ in range(requests):
        caller.send()


def time_row(name, is_protected):
    """Return the median seconds of some requests."""
    return time_requests(_build_caller(name, is_protected), ROWS[name].case.requests).clock


def count_instructions(names, folder, requests):
    """Return the instructions of each row. All rows warm up before the first count, which makes the process slow."""
    _age_field_classes()
    for name in names:
        if ROWS[name].view:
            send(name, WARM_UP_REQUESTS)
        else:
            _prepare_protect()()
    counts = {}  # The least count is one that has not met the garbage collector.
    for name in names:
        if ROWS[name].view:
            send(name, 2)  # The row before may have had another kind of connection.
            counts[name] = min(callgrind.count(folder, _build_caller(name).send) for _ in range(requests))
        else:
            counts[name] = min(callgrind.count(folder, _prepare_protect()) for _ in range(3)) / PROTECTED_VIEWS
    return counts


def _age_field_classes():
    """Make the process as slow as a worker that has run for a while.

    Each new field changes a counter of its base class. After a thousand changes, Python stops caching the attributes
    of a class, which makes an order 8% dearer. That must not happen between two counts that are compared.
    """
    for _ in range(2000):
        models.IntegerField()
        serializers.IntegerField()


@cache
def _build_caller(name, is_protected=True):
    row, address = ROWS[name], f"/{name}/" if is_protected else f"/{name}/{UNPROTECTED}/"
    if not row.has_login:
        return Caller(address, row.case)
    from django.contrib.auth.models import User

    client, token = Client(), uuid4().hex
    client.force_login(User.objects.create(username=token, pk=User.objects.count() + 100))
    cookies = f"sessionid={client.session.session_key}; csrftoken={token}"
    with override_settings(MIDDLEWARE=[*settings.MIDDLEWARE, *_LOGIN_MIDDLEWARE]):
        application = WSGIHandler()
    return Caller(address, row.case, application, HTTP_COOKIE=cookies, HTTP_X_CSRFTOKEN=token)


def _prepare_protect():
    """Return a call of ``protect()`` for views that it has never seen, each with a class of its own."""
    from django_idempotency.urls import protect

    from ..effects import TwoWrites

    urls = []
    for _ in range(PROTECTED_VIEWS):
        name = f"View{next(_view_numbers)}"
        view = type(name, (TwoWrites,), {"__module__": __name__})
        urls.append(path(f"{name}/<int:pk>/", view.as_view(), name=name))
    return partial(protect, urls, mode="atomic")
