"""A sweeper finds a claim with one statement and takes it with another, which must check it again."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.utils import timezone

from django_idempotency.storage.ages import claims_by_id
from tests.support.databases.backends import on_both_stores
from tests.support.databases.keys import new_claim


@on_both_stores
@pytest.mark.parametrize("column", ["lease_expires_at", "sweep_after"])
def test_a_sweeper_takes_a_claim_only_after_its_lease_and_its_pause(keys, column):
    claim = keys.lapsed(new_claim())
    row = claims_by_id(keys.alias, [claim.id])

    row.update(**{column: timezone.now() + timedelta(hours=1)})
    assert keys.store.take_if_stale(claim.id, uuid4(), lease=30.0, stale_after=0.0) is None

    row.update(**{column: timezone.now() - timedelta(hours=1)})
    assert keys.store.take_if_stale(claim.id, uuid4(), lease=30.0, stale_after=0.0) is not None
