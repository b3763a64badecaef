"""Print what each program of the ledger gives without a key, and in each mode with one.

The argument is a number of random views, which follow under the key ``random``.
"""

import json
import os
import random
import sys
from contextlib import nullcontext
from functools import partial
from urllib.parse import urlsplit

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.http import JsonResponse
from django.test import Client
from django.urls import path

from tests.support.databases.random_views import draw_steps

MODES = (None, "atomic", "leased", "at_most_once")

urlpatterns = []


def set_up():
    url = urlsplit(os.environ["DATABASE_URL"])
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": url.path[1:],
        "HOST": url.hostname,
        "PORT": url.port,
        "USER": url.username,
        "PASSWORD": url.password,
        "OPTIONS": {"assume_role": "pg_database_owner"},  # No policy binds a superuser.
    }
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": database},
        IDEMPOTENCY={"COUNTS": False, "REQUIRED": False},
        INSTALLED_APPS=["django_rls_tenants", "pghistory", "pgtrigger", "django_idempotency", __package__],
        MIGRATION_MODULES={"pghistory": None},
        PGTRIGGER_INSTALL_ON_MIGRATE=True,
        RLS_TENANTS={"TENANT_MODEL": "ledger.Tenant", "USE_LOCAL_SET": True},
        ROOT_URLCONF=__name__,
        SECRET_KEY="test",
    )
    django.setup()
    call_command("migrate", run_syncdb=True, verbosity=0, skip_checks=True)
    apps.get_model("pghistory.Context").install_pgh_attach_context_func()  # as its migrations do


def play(name, program, mode, around=nullcontext):
    """:param around: is entered before the claim, as a middleware would do."""
    from django_idempotency.http import idempotent_view

    name = f"{name}-{mode}"

    @idempotent_view(endpoint=name, scope=lambda request: "shop", mode=mode or "atomic")
    def view(request):
        return JsonResponse([*program()], safe=False)

    urlpatterns.append(path(name, view))
    with around():
        return Client().post(f"/{name}", headers={"Idempotency-Key": "one"} if mode else {}).json()


def play_random_view(seed):
    from .programs import acting, play_randomly

    dice = random.Random(seed)
    around = partial(acting, dice.choice(["ann", "ann", ""]))
    program = partial(play_randomly, draw_steps(dice))
    return [play(f"random-{seed}", program, mode, around) for mode in MODES]


def main():
    set_up()
    from .programs import PROGRAMS, add_invoices

    add_invoices()
    played = {each.__name__: [play(each.__name__, each, mode) for mode in MODES] for each in PROGRAMS}
    print(json.dumps(played | {"random": [play_random_view(seed) for seed in range(int(sys.argv[1]))]}))


if __name__ == "__main__":
    main()
