"""Sites and databases for the system checks to look at."""

import copy

import pytest
from django.db import connections
from django.urls import path

from django_idempotency.checks.registered import check_views

from .helpers import Site


@pytest.fixture
def of_views(settings):
    """The messages on a site that has these views."""

    def check(*views):
        settings.ROOT_URLCONF = Site(path(f"{number}/", view) for number, view in enumerate(views))
        return check_views()

    return check


@pytest.fixture
def add_database(settings, monkeypatch):
    """Another entry of DATABASES: the default one, with differences."""

    def add(alias="other", **differences):
        entry = copy.deepcopy(settings.DATABASES["default"]) | differences
        monkeypatch.setitem(settings.DATABASES, alias, entry)
        connections.configure_settings(settings.DATABASES)
        settings.IDEMPOTENCY = {**settings.IDEMPOTENCY}  # the one reader of it looks again
        added.append(alias)

    added = []
    yield add
    for alias in added:
        connections[alias].close()
        del connections[alias]
