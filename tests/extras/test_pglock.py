"""The advisory locks of django-pglock."""

from __future__ import annotations

import pglock
import pytest
from django.db import connection

from tests.scenarios.site import Handling
from tests.scenarios.ways import Reply, every_framework
from tests.support.advisory_locks import NumberRace


@pytest.mark.skipif(connection.vendor != "postgresql", reason="speaks PostgreSQL")
@every_framework
@pytest.mark.parametrize("options", [{}, {"timeout": 20}], ids=["plain", "timeout"])
def test_views_that_race_under_pglock_get_different_numbers(committed, site, way, options):
    race = NumberRace(lambda: pglock.advisory("numbers", **options))
    site.add(way(Handling(lambda call: race.take_number() or Reply()), {}))
    site.client("ann")
    assert race.run(site.send) == ["1", "2"]
