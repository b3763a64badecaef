"""Run the comparison in one project: ``python -m tests.packages.stacks REPORT STACK...``. The tests start this."""

import json
import os
import sys
from pathlib import Path

import django
from django.conf import settings
from django.db import connection

from .stacks import STACKS, Stack

BASE = Stack(
    apps=(
        "django.contrib.auth",
        "django.contrib.contenttypes",
        "django.contrib.sessions",
        "rest_framework",
        "django_idempotency",
        "tests.packages.stacks.shop",
    ),
    middleware=(
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ),
    settings={
        "ALLOWED_HOSTS": ["testserver"],
        "API_PREFIX": "v1/",
        "AUTHENTICATION_BACKENDS": ["django.contrib.auth.backends.ModelBackend"],
        "CACHEOPS_REDIS": os.environ["STACKS_REDIS"],
        "DATABASES": {"default": json.loads(os.environ["STACKS_DATABASE"])},
        "DEFAULT_AUTO_FIELD": "django.db.models.AutoField",
        "NESTED_ROUTER": None,
        "PASSWORD_HASHERS": ["django.contrib.auth.hashers.MD5PasswordHasher"],
        "ROOT_URLCONF": "tests.packages.stacks.shop.urls",
        "SECRET_KEY": "only for the comparison of stacks",
    },
    rest_framework={
        "ALLOWED_VERSIONS": ["v1", "v2"],
        "DEFAULT_AUTHENTICATION_CLASSES": ["rest_framework.authentication.SessionAuthentication"],
        "DEFAULT_PARSER_CLASSES": [f"rest_framework.parsers.{kind}Parser" for kind in ("JSON", "Form", "MultiPart")],
        "DEFAULT_PERMISSION_CLASSES": ["rest_framework.permissions.IsAuthenticated"],
        "DEFAULT_RENDERER_CLASSES": ["rest_framework.renderers.JSONRenderer"],
        "DEFAULT_VERSION": "v1",
    },
)


def merge(layers):
    """Return the settings of all layers. Later ones win, and come first in a list."""
    merged = {}
    for layer in layers:
        for name, value in layer.items():
            merged[name] = value + merged.get(name, []) if isinstance(value, list) else value
    return merged


def configure(stacks):
    apps = [app for stack in stacks for app in stack.apps]
    settings.configure(
        INSTALLED_APPS=apps,
        MIDDLEWARE=[each for stack in stacks for each in stack.middleware],
        # The tables of other apps are made from their models, which is faster.
        MIGRATION_MODULES={app.rpartition(".")[2]: None for app in apps if app != "django_idempotency"},
        REST_FRAMEWORK=merge(stack.rest_framework for stack in stacks),
        **merge(stack.settings for stack in stacks),
    )
    django.setup()


def main(report, *names):
    stacks = {name: STACKS[name] for name in names}
    configure([BASE, *stacks.values()])
    from .comparison import Comparison

    name = connection.settings_dict["NAME"]
    connection.creation.create_test_db(verbosity=0, autoclobber=True)
    try:
        Path(report).write_text(json.dumps(list(Comparison(stacks).find_differences())))
    finally:
        connection.creation.destroy_test_db(name, verbosity=0)


if __name__ == "__main__":
    main(*sys.argv[1:])
