"""Inside a project's own TestCase every phase is a savepoint, and all of it works, calls and sweeps too."""

import pytest
from django.db import connection
from django.test import TestCase

from django_idempotency import IdempotencyMode
from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.operations import operation
from django_idempotency.recovery import sweeping
from django_idempotency.recovery.sweeping import SweepOutcome
from tests.acceptance.scenarios.phased_helpers import Outside, lapse, payment, three_lines
from tests.acceptance.scenarios.site import Site, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.ways import viewset
from tests.support.payments.workshops import run_once


class Operations(TestCase):
    def test_it_works_to_the_end_and_from_the_middle(self):
        site, outside = Site(), Outside()
        outside.answers = [TimeoutError()]
        with self.settings(ROOT_URLCONF=site):
            site.add(viewset(three_lines(payment(outside)), {"mode": IdempotencyMode.PHASED}))
            assert site.send().status_code == 503
            assert problem(site.send()) == "in-progress"
            lapse()
            first = site.send()
            assert first.status_code == 201
            assert_replays(site.send(), first)
            assert (rows(), len(outside.keys), len(set(outside.keys))) == (2, 2, 1)

    def test_run_works_and_leaves_the_transaction_as_it_was(self):
        outside = Outside()
        called = payment(outside)
        answer = run_once(called, scope="x", key="k", parameters={"amount": 1})
        assert run_once(called, scope="x", key="k", parameters={"amount": 1}).data == answer.data
        if connection.vendor != "postgresql":
            return  # there is no such limit to leave behind
        with connection.cursor() as cursor:
            cursor.execute("SHOW idle_in_transaction_session_timeout")
            assert cursor.fetchone()[0] == "0"

    def test_a_failed_phase_is_undone(self):
        called = operation("scenarios.undone")(lambda op: op.phase("x", lambda: effect() and 1 / 0))
        with pytest.raises(ZeroDivisionError):
            run_once(called, scope="x", key="k", parameters={})
        assert (rows(), records()) == (0, 0)

    def test_a_sweep_works(self):
        outside = Outside()
        outside.answers = [TimeoutError()]
        called = payment(outside)
        with pytest.raises(OutcomeUnknown):
            run_once(called, scope="x", key="k", parameters={"amount": 1})
        lapse()
        assert [swept.outcome for swept in sweeping.sweep("default", limit=5)] == [SweepOutcome.FINISHED]
