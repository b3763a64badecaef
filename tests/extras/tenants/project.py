"""A project with django-tenants, set up as docs/how-to/scopes.md says. It prints what user 1 of each tenant gets."""

from __future__ import annotations

import os
from base64 import b64encode

import django
import environ
from django.conf import settings

SHARED = ["django_tenants", "tests.extras.tenants", "rest_framework", "django_idempotency"]
OF_TENANTS = ["django.contrib.contenttypes", "django.contrib.auth"]


def by_tenant_and_user(request):
    return f"{request.tenant.pk}:{request.user.pk}" if request.user.is_authenticated else None


settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": environ.Env().db() | {"ENGINE": "django_tenants.postgresql_backend"}},
    DATABASE_ROUTERS=["django_tenants.routers.TenantSyncRouter"],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    IDEMPOTENCY={"SCOPE": by_tenant_and_user} if os.environ["SCOPED"] == "yes" else {},
    INSTALLED_APPS=[*SHARED, *OF_TENANTS],
    MIDDLEWARE=["django_tenants.middleware.main.TenantMainMiddleware"],
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    ROOT_URLCONF=__name__,
    SHARED_APPS=[*SHARED, *OF_TENANTS],
    SILENCED_SYSTEM_CHECKS=["django_idempotency.E024"] if os.environ["SCOPED"] == "no" else [],
    TENANT_APPS=OF_TENANTS,
    TENANT_DOMAIN_MODEL="tenants.Domain",
    TENANT_MODEL="tenants.Tenant",
    USE_TZ=True,
)
django.setup()

from django.contrib.auth.models import User  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.test import Client  # noqa: E402
from django.urls import path  # noqa: E402
from django_tenants.utils import tenant_context  # noqa: E402
from rest_framework.authentication import BasicAuthentication  # noqa: E402
from rest_framework.response import Response  # noqa: E402
from rest_framework.views import APIView  # noqa: E402

from django_idempotency.drf import IdempotencyMixin  # noqa: E402
from django_idempotency.scopes import schema_of_tenant  # noqa: E402

from .models import Domain, Tenant  # noqa: E402


class Names(IdempotencyMixin, APIView):
    authentication_classes = (BasicAuthentication,)

    def post(self, request):
        return Response(request.user.username, status=201)


urlpatterns = [path("names/", Names.as_view())]


def main() -> None:
    call_command("migrate_schemas", shared=True, run_syncdb=True, verbosity=0)
    for name in ("public", "acme", "globex"):
        tenant = Tenant.objects.create(schema_name=name)
        Domain.objects.create(domain=f"{name}.example", tenant=tenant)
        with tenant_context(tenant):
            User.objects.create_user(f"ann-of-{name}", password="secret")
    call_command("migrate_schemas", verbosity=0, skip_checks=False)  # as in a shell
    for name in ("acme", "globex", "acme"):
        credentials = b64encode(f"ann-of-{name}:secret".encode()).decode()
        headers = {"Host": f"{name}.example", "Authorization": f"Basic {credentials}", "Idempotency-Key": "k"}
        response = Client().post("/names/", {}, "application/json", headers=headers)
        print(response.status_code, response.content.decode(), response.get("Idempotent-Replayed", ""))
    # The last request has left its tenant in the connection, as an operation may.
    call_command("idempotency", "sweep", verbosity=0)
    print(schema_of_tenant())


if __name__ == "__main__":
    main()
