"""Start a slow task in a project with the database and the tasks of ``startproject``, and print what it has saved.

The argument is the file of the database. SQLite fails a block that has read, if another connection writes meanwhile.
"""

import sys
import time

import django
from django.conf import settings

settings.configure(
    ALLOWED_HOSTS=["testserver"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django_idempotency"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="for tests",
)
django.setup()

from django.contrib.auth.models import Group  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import transaction  # noqa: E402
from django.http import HttpResponse  # noqa: E402
from django.tasks import task  # noqa: E402
from django.test import Client  # noqa: E402
from django.urls import path  # noqa: E402

from django_idempotency.http import idempotent_view  # noqa: E402


@task
def invoice(pk):
    with transaction.atomic():
        order = Group.objects.get(pk=pk)
        time.sleep(12)
        order.name = "invoiced"
        order.save()


@idempotent_view(scope=lambda request: "anybody")
def create_order(request):
    invoice.enqueue(Group.objects.create(name="ordered").pk)
    return HttpResponse(status=201)


urlpatterns = [path("orders/", create_order)]

if __name__ == "__main__":
    call_command("migrate", verbosity=0)
    response = Client().post("/orders/", headers={"Idempotency-Key": "order-1"})
    print(response.status_code, [each.name for each in Group.objects.all()])
