"""Play programs on the package in the working directory, and write their results into a file there."""

import logging
import pickle
import sys
from pathlib import Path

import django
import environ
from django.conf import settings
from django.core.management import call_command

import django_idempotency

from .programs import generate

urlpatterns = []  # The client calls the views itself.


def main(url, *seeds):
    assert Path(django_idempotency.__file__).parents[1] == Path.cwd(), "The worker has imported another version."
    settings.configure(
        SECRET_KEY="only-for-tests",
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF=__name__,
        DATABASES={"default": environ.Env.db_url_config(url)},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency"],
    )
    django.setup()
    logging.disable()
    call_command("migrate", verbosity=0)

    from .client import create_tables, play

    create_tables()
    with Path("results").open("wb", buffering=0) as results:
        for seed in map(int, seeds):
            pickle.dump(play(generate(seed)), results)


if __name__ == "__main__":
    main(*sys.argv[1:])
