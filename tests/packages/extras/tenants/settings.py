"""For ``finishing.py``. It creates the database "other"."""

import os

import environ

from django_idempotency.routers import KeyRouter

_DATABASE = environ.Env().db() | {"ENGINE": "django_tenants.postgresql_backend"}

ALLOWED_HOSTS = ["*"]
BROKER_FOLDER = os.environ["BROKER_FOLDER"]
DATABASES = {"default": _DATABASE, "other": _DATABASE | {"NAME": f"{_DATABASE['NAME']}_other"}}
DATABASE_ROUTERS = [KeyRouter("auth.Group"), "django_tenants.routers.TenantSyncRouter"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
IDEMPOTENCY = {"DATABASES": ["default", "other"]}
TENANT_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "django.contrib.sites"]
SHARED_APPS = [
    "django_tenants",
    "tests.packages.extras.tenants",
    "rest_framework",
    "django_idempotency",
    *TENANT_APPS[:2],
]
INSTALLED_APPS = [*SHARED_APPS, "django.contrib.sites"]
LANGUAGE_CODE = "en"
MIDDLEWARE = ["django_tenants.middleware.main.TenantMainMiddleware", "django.middleware.locale.LocaleMiddleware"]
ROOT_URLCONF = "tests.packages.extras.tenants.shop"
SECRET_KEY = "for tests"
TENANT_DOMAIN_MODEL = "tenants.Domain"
TENANT_MODEL = "tenants.Tenant"
TIME_ZONE = "UTC"
