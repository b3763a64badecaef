"""A shop of django-oscar, with example_project/oscar_checkout as its checkout."""

import environ
import oscar
from oscar.defaults import *  # noqa: F403

from example_project.demo.postgres import database_url

ALLOWED_HOSTS = ["testserver"]
DATABASES = {"default": environ.Env.db_url_config(database_url())}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
HAYSTACK_CONNECTIONS = {"default": {"ENGINE": "haystack.backends.simple_backend.SimpleEngine"}}
HAYSTACK_SIGNAL_PROCESSOR = "haystack.signals.BaseSignalProcessor"
INSTALLED_APPS = [
    *(app for app in oscar.INSTALLED_APPS if not app.startswith(("sorl.thumbnail", "oscar.apps.checkout"))),
    "example_project.oscar_checkout.apps.CheckoutConfig",
    "django_idempotency",
]
MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "example_project.oscar_checkout.middleware.BasketMiddleware",
]
OSCAR_ALLOW_ANON_CHECKOUT = True
OSCAR_INITIAL_ORDER_STATUS = "Pending"
OSCAR_ORDER_STATUS_PIPELINE = {"Pending": ("Cancelled",), "Cancelled": ()}
OSCAR_THUMBNAILER = "unittest.mock.Mock"  # The products have no pictures.
SECRET_KEY = "only for this test"
SITE_ID = 1
STATIC_URL = "/static/"
STRIPE_API_KEY = "sk_test_none"
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
                "django.template.context_processors.request",
                "oscar.apps.checkout.context_processors.checkout",
                "oscar.apps.search.context_processors.search_form",
                "oscar.core.context_processors.metadata",
            ]
        },
    }
]
