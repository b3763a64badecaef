"""Send 100 requests from four threads to a project with the database of ``startproject``, and print their statuses.

The arguments are the file of the database, and the mode.
"""

import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings

settings.configure(
    ALLOWED_HOSTS=["testserver"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "rest_framework", "django_idempotency"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="for tests",
)
django.setup()

from django.contrib.auth.models import Group  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import connections  # noqa: E402
from django.test import Client  # noqa: E402
from django.urls import path  # noqa: E402
from rest_framework.response import Response  # noqa: E402
from rest_framework.views import APIView  # noqa: E402

from django_idempotency import IdempotencyMode, IdempotencyPolicy  # noqa: E402
from django_idempotency.drf import IdempotencyMixin  # noqa: E402
from django_idempotency.operations import operation  # noqa: E402


def create_group(name):
    """Read first, and then write, as most views do."""
    assert not Group.objects.filter(name=name).exists()
    return {"id": Group.objects.create(name=name).pk}


@operation("groups.create")
def run_in_phase(op, *, name):
    return op.finish(lambda: create_group(name))


class GroupView(IdempotencyMixin, APIView):
    idempotency_policy = IdempotencyPolicy(scope=lambda request: "anybody", mode=IdempotencyMode[sys.argv[2]])

    def post(self, request):
        if sys.argv[2] == "PHASED":
            return Response(run_in_phase(name=request.data["name"]).data, status=201)
        return Response(create_group(request.data["name"]), status=201)


urlpatterns = [path("groups/", GroupView.as_view())]


def send(number):
    headers = {"Idempotency-Key": f"group-{number}"}
    try:
        return Client().post("/groups/", {"name": number}, "application/json", headers=headers).status_code
    finally:
        connections.close_all()  # The test client leaves out what a server does after each request.


if __name__ == "__main__":
    call_command("migrate", verbosity=0)
    with ThreadPoolExecutor(4) as threads:
        print(dict(Counter(threads.map(send, range(100)))), Group.objects.count())
