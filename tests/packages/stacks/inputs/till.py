"""Send one sale with a token of knox, on whichever release is on the path. Its database and its token are kept.

The arguments are a folder for these, and then a word for each attempt: "plain" or "per_token".
"""

import json
import os
import sys
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from django.urls import path


def sell(token_file, options):
    from django.contrib.auth.models import Group, User
    from knox.auth import TokenAuthentication
    from knox.models import AuthToken
    from rest_framework.response import Response
    from rest_framework.test import APIClient
    from rest_framework.views import APIView

    from django_idempotency.drf import IdempotencyMixin
    from django_idempotency.scopes import by_credential

    class Sales(IdempotencyMixin, APIView):
        authentication_classes = (TokenAuthentication,)

        def get_idempotency_scope(self, request, policy):
            return f"north:{by_credential(request, **options)}"

        def post(self, request):
            return Response(Group.objects.create(name=Group.objects.count()).pk, status=201)

    if not token_file.exists():
        token_file.write_text(AuthToken.objects.create(User.objects.create_user("ann"))[1])
    headers = {"Authorization": f"Token {token_file.read_text()}", "Idempotency-Key": "receipt-1"}
    settings.ROOT_URLCONF = type("Site", (), {"urlpatterns": [path("", Sales.as_view())]})
    response = APIClient().post("/", {}, "json", headers=headers)
    return {"status": response.status_code, "sales": Group.objects.count()}


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    os.environ.update(DJANGO_SETTINGS_MODULE="settings", SQLITE_FILE=str(folder / "shop.sqlite3"))
    django.setup()
    call_command("migrate", verbosity=0)
    options = {"plain": {}, "per_token": {"per_token": True}}
    json.dump([sell(folder / "token", options[each]) for each in sys.argv[2:]], sys.stdout)
