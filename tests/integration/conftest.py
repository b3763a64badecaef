"""Fixtures that integration tests share."""

from collections.abc import Iterator
from unittest.mock import patch

import pytest
from django.contrib.auth.models import Group, Permission, User
from django.db import connection, connections

from django_idempotency.models import IdempotencyKey
from django_idempotency.operations.definitions import registry
from django_idempotency.routers import KeyRouter
from tests.support.databases.backends import PLAIN, Backend
from tests.support.databases.laboratory import LaboratoryFile
from tests.support.payments.outside import OUTSIDE, Outside
from tests.support.payments.workshops import Workshop


@pytest.fixture
def backend(request, django_db_blocker):
    vendor = getattr(request, "param", connection.vendor)
    if vendor in PLAIN:
        kind, database = PLAIN[vendor]
        with django_db_blocker.unblock():
            made = kind(request.getfixturevalue(database))
            yield Backend(made)
            made.close()
    else:
        yield Backend(request.getfixturevalue("shared_lab"))


@pytest.fixture
def keys(backend):
    return backend.session()


@pytest.fixture
def rival(backend):
    return backend.session()


@pytest.fixture
def two_aliases(settings, monkeypatch):
    """A second alias of the same database; what was asked of it is told by its connection."""
    monkeypatch.setitem(settings.DATABASES, "other", connections["default"].settings_dict)
    settings.IDEMPOTENCY = {"DATABASES": ("default", "other"), "ADMIN_DATABASES": ("default", "other")}
    connections["other"] = connections["default"]
    yield
    del connections["other"]


@pytest.fixture
def outside() -> Iterator[Outside]:
    OUTSIDE.forget()
    yield OUTSIDE
    OUTSIDE.forget()


@pytest.fixture
def workshop(keys, settings) -> Iterator[Workshop]:
    settings.IDEMPOTENCY = {"DATABASES": (keys.alias,)}
    with patch.dict(registry):
        yield Workshop(keys.alias)
    assert not connections[keys.alias].in_atomic_block, "a transaction was left open"


@pytest.fixture
def eu(any_alias, db, settings, sqlite_file):
    """Another database, with the table of keys and one of effects."""
    settings.DATABASE_ROUTERS = [KeyRouter("auth.Group")]
    made = LaboratoryFile(sqlite_file)
    alias = made.session()
    settings.IDEMPOTENCY = {"DATABASES": ("default", alias), "USING": lambda scope: scope.partition(":")[0]}
    with connections[alias].schema_editor() as editor:
        editor.create_model(Group)
    yield alias
    with connections[alias].schema_editor() as editor:
        editor.delete_model(Group)
    IdempotencyKey.objects.using(alias).all().delete()
    made.close()


@pytest.fixture
def support(client):
    """Somebody who may view keys, users and payments."""
    user = User.objects.create_user("support", is_staff=True)
    names = ("view_idempotencykey", "view_user", "view_cardpayment")
    user.user_permissions.set(Permission.objects.filter(codename__in=names))
    client.force_login(user)
    return client


@pytest.fixture
def alice():
    return User.objects.create_user("alice", "Alice@example.com")
