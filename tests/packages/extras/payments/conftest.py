"""Shops that several modules use. Each imports its code late, since a run may lack the packages of the others."""

import time
from itertools import count

import pytest

from django_idempotency.claims import claim_or_replay


@pytest.fixture
def project(shop, settings, monkeypatch):
    from tests.packages.extras.payments.paying.project import Project
    from tests.support.payments.bank import Bank

    # A second click on a form waits for 20 seconds, also for a worker that is dead. Here, that takes four pauses.
    monkeypatch.setattr(claim_or_replay, "monotonic", count(step=4).__next__)
    monkeypatch.setattr(claim_or_replay, "sleep", lambda seconds: time.sleep(0.03))
    with Bank() as processor:
        yield Project(settings, monkeypatch, processor, shop.stripe)


@pytest.fixture
def store(shop):
    from .storefront_helpers import Store

    return Store(shop)


@pytest.fixture
def paid(store):
    store.pay("card")
    store.deliver()
    return store
