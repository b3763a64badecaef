"""The table: what is committed, through every way in; what a TestCase sees of it; and that it notices a missing key."""

from __future__ import annotations

import itertools

import pytest
from django.db import connection
from rest_framework.permissions import AllowAny

from django_idempotency import IdempotencyMode
from tests.support.modes import ATOMIC, LEASED

from .site import Handling, Site, assert_replays, problem, records, rows
from .table import TABLE, Kind, Scenario, Step
from .ways import PLAIN, WAYS, Way, bare, function, viewset

ENTERED = {Kind.FRESH, Kind.UNDONE, Kind.RELEASED, Kind.FAILED, Kind.UNPROTECTED}
KEPT = {Kind.FRESH, Kind.UNPROTECTED}
RECORDED = {Kind.FRESH, Kind.UNDONE}


class Run:
    """A scenario on a site: sends each step, and compares what came of it with what the step says."""

    def __init__(self, site: Site, given: Scenario, way: Way, mode: IdempotencyMode = ATOMIC) -> None:
        self.site = site
        self.scenario = given
        self.handler = Handling(*given.does)
        self.entered = self.kept = self.recorded = 0
        self.first = None
        policy = {**given.policy, "mode": mode}
        members = {"permission_classes": [AllowAny]} if given.open and way not in (*PLAIN.values(), bare) else {}
        for name in ("things", "others"):
            site.add(way(self.handler, policy, name, **members), name)

    def walk(self) -> None:
        for step in self.scenario.steps:
            self.take(step)

    def take(self, step: Step) -> None:
        response = self.site.send(**step.send)
        assert response.status_code == step.status, response.content
        self.entered += step.kind in ENTERED
        self.kept += step.kind in KEPT
        self.recorded += step.kind in RECORDED
        assert (self.handler.entered, rows()) == (self.entered, self.kept), "times the handler ran, rows that it left"
        assert (records("sealed"), records()) == (self.recorded, self.recorded), "records sealed, and in all"
        if step.kind is Kind.REPLAYED:
            assert_replays(response, self.first)
        elif step.slug:
            assert problem(response) == step.slug
            assert step.says in response.json()["detail"]
        else:
            assert "Idempotent-Replayed" not in response.headers
            assert response.headers.get("Content-Type") != "application/problem+json"
        if step.kind in RECORDED:
            self.first = response


def possible(scenarios, way):
    """Those that this database and this way in can play."""
    for given in scenarios:
        without_postgres = given.needs_postgres and connection.vendor != "postgresql"
        if not without_postgres and not (given.rest_only and way in PLAIN.values()):
            yield given


EARLY_WAYS = {"viewset": (), "function": pytest.mark.wide}


@pytest.mark.parametrize("part", TABLE)
@pytest.mark.parametrize(
    "way",
    [pytest.param(way, id=name, marks=EARLY_WAYS.get(name, pytest.mark.full)) for name, way in WAYS.items()],
)
def test_what_is_committed(committed, site, case, way, part):
    for given in possible(TABLE[part], way):
        with case(given.name):
            Run(site, given, way).walk()


@pytest.mark.parametrize(
    ("way", "mode", "atomic_requests"),
    [
        pytest.param(viewset, LEASED, False, id="viewset-LEASED"),
        pytest.param(viewset, LEASED, True, id="viewset-LEASED-ATOMIC_REQUESTS", marks=pytest.mark.full),
        pytest.param(viewset, ATOMIC, True, id="viewset-ATOMIC-ATOMIC_REQUESTS", marks=pytest.mark.full),
        # What is raised leaves a plain view by another way.
        pytest.param(function, LEASED, True, id="function-LEASED-ATOMIC_REQUESTS", marks=pytest.mark.full),
    ],
)
def test_where_transactions_matter(committed, site, case, in_atomic_requests, way, mode, atomic_requests):
    in_atomic_requests(atomic_requests)
    for given in possible(itertools.chain(*TABLE.values()), way):
        if given.transactional:
            with case(given.name):
                Run(site, given, way, mode).walk()


@pytest.mark.wide
@pytest.mark.django_db
def test_inside_a_test_case(site, case, mode):
    for given in possible(itertools.chain(*TABLE.values()), viewset):
        if given.in_test_case:
            with case(given.name):
                Run(site, given, viewset, mode).walk()


def test_every_scenario_notices_that_protection_is_missing(committed, site, case):
    for given in possible(itertools.chain(*TABLE.values()), bare):
        if any(step.kind is not Kind.UNPROTECTED for step in given.steps):
            with case(given.name), pytest.raises(AssertionError):
                Run(site, given, bare).walk()
