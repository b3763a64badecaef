"""The store for a table without partitions. ``tests/acceptance/clusters`` runs whole scenarios on it."""

import pytest
from django.db import connection

from django_idempotency.core.progress import Progress, Step, StepKind
from django_idempotency.storage.after_migrate import adapt_after_migrate
from django_idempotency.storage.contents import write_progress
from tests.support.databases.keys import Keys, new_claim

pytestmark = [pytest.mark.wide, pytest.mark.skipif(connection.vendor != "postgresql", reason="needs PostgreSQL")]


def test_a_step_is_appended_once_and_only_behind_the_kept_ones(lab, settings):
    alias = lab.aliases[0]
    settings.IDEMPOTENCY = {"DATABASES": [alias], "FLAT_DATABASES": [alias]}
    adapt_after_migrate(alias)
    keys = Keys(alias)
    assert not keys.store.partitioned
    claim = keys.own(new_claim())
    progress, writes = Progress("ship", {"order": 7}), [None]
    for name in "abc":
        progress = progress.with_step(Step(name, StepKind.PHASE, done=True, result=[name]))
        writes.append(write_progress(claim.id, progress, alias, writes[-1]))

    def advance(number):
        return keys.store.advance(claim.id, claim.owner_token, writes[number], lease=9, stale_after=9, durable=False)

    assert [advance(number) for number in (1, 3, 2, 3, 3)] == [True, False, True, True, True]
    assert keys.store.find(claim.id).progress == progress
