"""A project with the middleware that its argument names. It prints what the checks and a retried POST give."""

import json
import sys

import django
from django.conf import settings
from django.core import checks
from django.core.management import call_command
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from reversion.middleware import RevisionMiddleware

urlpatterns = []


class WithoutTransaction(RevisionMiddleware):
    atomic = False


def main():
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        IDEMPOTENCY={"COUNTS": False},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "reversion", "django_idempotency"],
        MIDDLEWARE=sys.argv[1:],
        ROOT_URLCONF=__name__,
        SECRET_KEY="test",
    )
    django.setup()
    import reversion
    from django.contrib.auth.models import Group
    from reversion.models import Version

    from django_idempotency.http import idempotent_view

    @idempotent_view(endpoint="create", scope=lambda request: "shop")
    def create(request):
        return HttpResponse(Group.objects.create(name="new").pk, status=201)

    reversion.register(Group)
    urlpatterns.append(path("", create))
    call_command("migrate", verbosity=0)
    client = Client(raise_request_exception=False, headers={"Idempotency-Key": "one"})
    statuses = [client.post("/").status_code for _ in range(2)]
    ids = [message.id[-4:] for message in checks.run_checks()]
    print(json.dumps([ids, statuses, Version.objects.count()]))


if __name__ == "__main__":
    main()
