import os
from datetime import timedelta
from importlib.util import find_spec
from pathlib import Path

from . import SECRET_KEY  # noqa: F401

BANK = os.environ["SOAK_BANK"]
BROKER = os.environ["SOAK_BROKER"]
PROTECTED = os.environ["SOAK_PROTECTED"] == "True"
TRAPS = Path(os.environ["SOAK_TRAPS"])
RELEASE = Path(find_spec("django_idempotency").origin).parents[1].name  # "old" or "new"

ALLOWED_HOSTS = ["127.0.0.1"]
TIME_ZONE = "UTC"
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency", "shop"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": os.environ.get("SOAK_DATABASE_PORT"),
        "NAME": "postgres",
        "USER": "postgres",
        "CONN_MAX_AGE": None,
        "DISABLE_SERVER_SIDE_CURSORS": True,
    }
}
IDEMPOTENCY = {"LEASE": timedelta(seconds=6), "STALE_AFTER": timedelta(seconds=2)}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"]},
}
