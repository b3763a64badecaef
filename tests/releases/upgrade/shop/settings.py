import json
import os
from datetime import timedelta

SECRET_KEY = "only-for-tests"
ALLOWED_HOSTS = ["testserver"]
DATABASES = {"default": json.loads(os.environ["SHOP_DATABASE"])}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
IDEMPOTENCY: dict[str, object] = {"TOMBSTONES": timedelta(days=30)} if "SHOP_TOMBSTONES" in os.environ else {}
if "SHOP_ENCRYPTION_KEYS" in os.environ:
    IDEMPOTENCY["ENCRYPTION_KEYS"] = os.environ["SHOP_ENCRYPTION_KEYS"]
IDEMPOTENCY_FORMAT_1_USERS = {"TokenUser": "shop.urls.TokenUser"}
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency", "shop"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"
REST_FRAMEWORK = {"DEFAULT_PERMISSION_CLASSES": ["rest_framework.permissions.IsAuthenticated"]}
ROOT_URLCONF = os.environ.get("SHOP_URLS", "shop.urls")
STATIC_URL = "static/"
