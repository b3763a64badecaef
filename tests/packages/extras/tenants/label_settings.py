"""For a server of ``label_urls`` with a schema for each tenant. Running this module makes the tenant "acme"."""

import django
import environ
from django.core.management import call_command

env = environ.Env()

ALLOWED_HOSTS = ["*"]
DATABASES = {"default": env.db() | {"ENGINE": "django_tenants.postgresql_backend"}}
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
IDEMPOTENCY = {"FAILPOINTS_ENABLED": True, "LEASE": "300s", "MAX_WAIT": "0.05s"}
SHARED_APPS = ["django_tenants", "tests.packages.extras.tenants", "rest_framework", "django_idempotency"]
TENANT_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
INSTALLED_APPS = [*SHARED_APPS, *TENANT_APPS]
MIDDLEWARE = ["django_tenants.middleware.main.TenantMainMiddleware"]
ROOT_URLCONF = "tests.support.sites.label_urls"
SECRET_KEY = "for tests"
STATIC_URL = "/static/"
TENANT_DOMAIN_MODEL = "tenants.Domain"
TENANT_MODEL = "tenants.Tenant"

if __name__ == "__main__":
    django.setup()
    from .models import Domain, Tenant

    call_command("migrate_schemas", shared=True, run_syncdb=True, verbosity=0)
    Domain.objects.create(domain="127.0.0.1", tenant=Tenant.objects.create(schema_name="acme"))
