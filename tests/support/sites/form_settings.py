"""Settings of a server whose forms are clicked twice. A test can hold what is sent until the second click is there."""

from collections.abc import Callable

from django.db import connection
from django.http import HttpRequest, HttpResponse

from tests.support.sites.served_settings import *  # noqa: F403
from tests.support.sites.served_settings import MIDDLEWARE

GATE = 4711
"""The number of a lock: whoever holds it exclusively keeps the gate closed."""

MIDDLEWARE = ["tests.support.sites.form_settings.gate", *MIDDLEWARE]
ROOT_URLCONF = "tests.support.sites.form_urls"


def gate(answer: Callable[[HttpRequest], HttpResponse]) -> Callable[[HttpRequest], HttpResponse]:
    def middleware(request: HttpRequest) -> HttpResponse:
        if request.method == "POST":
            with connection.cursor() as cursor:
                cursor.execute("SELECT pg_advisory_lock_shared(%s), pg_advisory_unlock_shared(%s)", [GATE, GATE])
        return answer(request)

    return middleware
