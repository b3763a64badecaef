import os

SECRET_KEY = "for tests"
ALLOWED_HOSTS = ["testserver"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ.get("SQLITE_FILE", ":memory:")}}
INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "axes",
    "django_idempotency",
    "django_otp",
    "django_otp.plugins.otp_static",
    "knox",
    "oauth2_provider",
    "rest_framework_api_key",
    *os.environ.get("CACHE_APP", "").split(),
]
AUTHENTICATION_BACKENDS = ["axes.backends.AxesStandaloneBackend", "django.contrib.auth.backends.ModelBackend"]
CACHEOPS = {"*.*": {"ops": "all", "timeout": 60}}
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware", "axes.middleware.AxesMiddleware"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]

if os.environ.get("FOLLOWS_HINT"):
    CACHEOPS["django_idempotency.*"] = None
    CACHALOT_UNCACHABLE_APPS = ["django_idempotency"]
