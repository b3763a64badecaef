import os

SECRET_KEY = "for tests"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "axes",
    "django_idempotency",
    "knox",
    "oauth2_provider",
    "rest_framework_api_key",
    *os.environ.get("CACHE_APP", "").split(),
]
AUTHENTICATION_BACKENDS = ["axes.backends.AxesStandaloneBackend", "django.contrib.auth.backends.ModelBackend"]
CACHEOPS = {"*.*": {"ops": "all", "timeout": 60}}
MIDDLEWARE = ["axes.middleware.AxesMiddleware"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]

if os.environ.get("FOLLOWS_HINT"):
    CACHEOPS["django_idempotency.*"] = None
    CACHALOT_UNCACHABLE_APPS = ["django_idempotency"]
