"""Print how many calls into the package four requests make: ``python -m tests.support.sites.counted_calls DATABASE``.

DATABASE is its settings as JSON. The process is new, so no earlier test has filled a cache or connected a receiver.
"""

import json
import os
import sys
from uuid import uuid4

from django.core.management import call_command
from django.db import connection, transaction
from django.urls import path

from tests.programs.bench.call_trace import recorded

from . import small_project


def add_view_with_blocks():
    from django.contrib.auth.models import Group
    from rest_framework.response import Response

    viewset = small_project.urlpatterns[0].callback.cls

    class Blocks(viewset):
        def create(self, request):
            for _ in range(9):
                with transaction.atomic():
                    Group.objects.create(name=uuid4().hex)
            with transaction.atomic():
                return super().create(request)

        def list(self, request):
            return Response([])

    small_project.urlpatterns.append(path("blocks/", Blocks.as_view({"get": "list", "post": "create"})))


def count_calls(send):
    counts = []
    for _ in range(4):  # The first request fills caches, and any other may be the one that renews a cache.
        with recorded() as trace:
            status, _ = send()
        assert status in (200, 201)
        counts.append(len(trace.calls))
    return min(counts)


def main(database):
    application = small_project.start("django_idempotency", json.loads(database) | {"CONN_MAX_AGE": None})
    if connection.vendor == "sqlite":  # On PostgreSQL, the database is that of the tests.
        call_command("migrate", verbosity=0)
    add_view_with_blocks()
    used_key = str(uuid4())
    small_project.post(application, used_key)
    counts = {
        "fresh": count_calls(lambda: small_project.post(application, str(uuid4()))),
        "ten blocks": count_calls(lambda: small_project.post(application, str(uuid4()), "/blocks/")),
        "replay": count_calls(lambda: small_project.post(application, used_key)),
        "GET": count_calls(lambda: small_project.get(application, "/blocks/")),
    }
    print(json.dumps(counts), flush=True)
    os._exit(0)  # The counts of outcomes need not be written.


if __name__ == "__main__":
    main(*sys.argv[1:])
