"""Send orders with the API keys of an app and a customer, on whichever release is on the path.

The arguments are a folder that keeps the database and the keys, the permissions, and then a customer for each attempt.
"""

import json
import os
import sys
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from django.urls import path


def order(folder, permissions, customer):
    from django.contrib.auth.models import Group
    from rest_framework.response import Response
    from rest_framework.test import APIClient
    from rest_framework.views import APIView
    from rest_framework_api_key.models import APIKey
    from rest_framework_api_key.permissions import HasAPIKey

    from django_idempotency.drf import IdempotencyMixin

    class HasCustomerKey(HasAPIKey):
        def get_key(self, request):
            return request.headers["Customer-Key"]

    class Orders(IdempotencyMixin, APIView):
        authentication_classes = ()
        permission_classes = tuple({"app": HasAPIKey, "customer": HasCustomerKey}[each] for each in permissions.split())

        def post(self, request):
            return Response(Group.objects.create(name=Group.objects.count()).pk, status=201)

    def key_of(name):
        if not (folder / name).exists():
            (folder / name).write_text(APIKey.objects.create_key(name=name)[1])
        return (folder / name).read_text()

    headers = {"Authorization": f"Api-Key {key_of('app')}", "Customer-Key": key_of(customer), "Idempotency-Key": "k"}
    settings.ROOT_URLCONF = type("Site", (), {"urlpatterns": [path("", Orders.as_view())]})
    response = APIClient().post("/", {}, "json", headers=headers)
    return {"status": response.status_code, "orders": Group.objects.count()}


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    os.environ.update(DJANGO_SETTINGS_MODULE="settings", SQLITE_FILE=str(folder / "shop.sqlite3"))
    django.setup()
    call_command("migrate", verbosity=0)
    json.dump([order(folder, sys.argv[2], each) for each in sys.argv[3:]], sys.stdout)
