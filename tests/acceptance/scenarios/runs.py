"""Play a scenario of ``table.py`` on a site."""

from django.db import connection
from rest_framework.permissions import AllowAny

from django_idempotency import IdempotencyMode
from tests.support.sites.modes import ATOMIC

from .site import Handling, Site, assert_replays, problem, records, rows
from .table import Kind, Scenario, Step
from .ways import PLAIN, Way, bare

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
