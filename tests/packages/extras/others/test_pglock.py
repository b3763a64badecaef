"""The advisory locks of django-pglock."""

from functools import partial
from threading import Barrier

import pglock
import pytest
from django.db import connection

from tests.acceptance.scenarios.site import Handling
from tests.acceptance.scenarios.ways import Reply, every_framework
from tests.support.databases.advisory_locks import NumberRace, run_together


@pytest.mark.skipif(connection.vendor != "postgresql", reason="speaks PostgreSQL")
@every_framework
@pytest.mark.parametrize("options", [{}, {"timeout": 20}], ids=["plain", "timeout"])
def test_views_that_race_under_pglock_get_different_numbers(committed, site, way, options):
    race = NumberRace(lambda: pglock.advisory("numbers", **options))
    site.add(way(Handling(lambda call: race.take_number() or Reply()), {}))
    site.client("ann")
    assert race.run(site.send) == ["1", "2"]


@pytest.mark.skipif(connection.vendor != "postgresql", reason="speaks PostgreSQL")
@every_framework
def test_two_readers_under_a_shared_pglock_both_get_it_exclusively(committed, site, way):
    both_read = Barrier(2, timeout=20)

    def work(call):
        with pglock.advisory("prices", shared=True):
            both_read.wait()
        with pglock.advisory("prices", timeout=20, side_effect=pglock.Raise):
            return Reply()

    site.add(way(Handling(work), {}))
    site.client("ann")
    responses = run_together(partial(site.send, "a"), partial(site.send, "b"))
    assert [response.status_code for response in responses] == [201, 201]
