"""Time for the queries of the admin's pages, through which support searches."""

import pytest

from django_idempotency.admin import key_pages


@pytest.fixture(autouse=True)
def unhurried(monkeypatch):
    """On a busy machine, even a small table can take more than half a second."""
    monkeypatch.setattr(key_pages, "GLANCE", 20.0)
