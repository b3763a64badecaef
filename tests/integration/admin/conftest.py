"""Somebody of the support staff, and a customer."""

import pytest
from django.contrib.auth.models import Permission, User

from django_idempotency.admin import key_pages


@pytest.fixture(autouse=True)
def unhurried(monkeypatch):
    """On a busy machine, even a small table can take more than half a second."""
    monkeypatch.setattr(key_pages, "GLANCE", 20.0)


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
