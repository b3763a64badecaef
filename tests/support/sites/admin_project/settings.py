import os

from tests.support.sites.small_project import ADMIN_APPS, ADMIN_MIDDLEWARE, ADMIN_TEMPLATES

ALLOWED_HOSTS = ["127.0.0.1", "testserver"]
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["ADMIN_PROJECT_DATABASE"]},
    "other": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
IDEMPOTENCY = {"DATABASES": os.environ.get("ADMIN_PROJECT_ALIASES", "default").split()}
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", *ADMIN_APPS, "django_idempotency"]
MIDDLEWARE = ADMIN_MIDDLEWARE
ROOT_URLCONF = "tests.support.sites.admin_project.urls"
SECRET_KEY = "not secret"
STATIC_URL = "/static/"
TEMPLATES = [ADMIN_TEMPLATES]
