"""What runs in a process whose instructions are counted."""

from functools import partial
from itertools import count
from statistics import median
from uuid import uuid4

from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.db import connection
from django.test import Client, override_settings
from django.urls import path

from .. import callgrind
from ..worker import Caller

WARM_UP_REQUESTS = 20
"""Python specializes its bytecode only after some calls, and the driver and the package fill their caches."""

PROTECTED_VIEWS = 20

_LOGIN_MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]

_view_numbers = count()


def count_rows(rows, folder, requests):
    """Return the instructions of each row. All rows warm up before the first count, which makes the process slow."""
    callers = {row: _build_caller(row) for row in rows if row.view}
    for row in rows:
        if row.view:
            _warm_up(callers[row], row.case, WARM_UP_REQUESTS)
        else:
            _prepare_protect()()
    counts = {}  # A median leaves out a count that meets the garbage collector or a background thread.
    for row in rows:
        if row.view:
            _warm_up(callers[row], row.case, 2)  # The row before may have had another kind of connection.
            counts[row] = median(callgrind.count(folder, callers[row].post) for _ in range(requests))
        else:
            counts[row] = median(callgrind.count(folder, _prepare_protect()) for _ in range(3)) / PROTECTED_VIEWS
    return counts


def _warm_up(caller, case, requests):
    if connection.settings_dict["CONN_MAX_AGE"] != case.conn_max_age:
        connection.close()
        connection.settings_dict["CONN_MAX_AGE"] = case.conn_max_age
    for _ in range(requests):
        caller.post()


def _build_caller(row):
    if not row.has_login:
        return Caller(f"/{row.view}/", row.case)
    from django.contrib.auth.models import User

    client, token = Client(), uuid4().hex
    client.force_login(User.objects.create(username=token, pk=User.objects.count() + 100))
    cookies = f"sessionid={client.session.session_key}; csrftoken={token}"
    with override_settings(MIDDLEWARE=[*settings.MIDDLEWARE, *_LOGIN_MIDDLEWARE]):
        application = WSGIHandler()
    return Caller(f"/{row.view}/", row.case, application, HTTP_COOKIE=cookies, HTTP_X_CSRFTOKEN=token)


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
