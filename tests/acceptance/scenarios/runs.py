"""Play a scenario of ``table.py`` on a site."""

from django.db import connection
from rest_framework.permissions import AllowAny

from django_idempotency import IdempotencyMode
from tests.support.sites.modes import ATOMIC

from .site import Handling, Site, assert_replays, problem, records, rows
from .table import Kind, Scenario, Step
from .ways import PLAIN, WAYS, Way, bare

ENTERED = {Kind.FRESH, Kind.CORRECTABLE, Kind.UNDONE, Kind.RELEASED, Kind.FAILED, Kind.UNPROTECTED}
KEPT = {Kind.FRESH, Kind.CORRECTABLE, Kind.UNPROTECTED}
RECORDED = {Kind.FRESH, Kind.CORRECTABLE, Kind.UNDONE}


class Run:
    """A scenario on a site: sends each step, and compares what came of it with what the step says."""

    def __init__(self, site: Site, given: Scenario, way: Way, mode: IdempotencyMode = ATOMIC) -> None:
        self.site = site
        self.steps = given.steps
        # Django Ninja answers an exception inside the request's block, which therefore commits, unless it is broken.
        if connection.settings_dict["ATOMIC_REQUESTS"] and (way in WAYS.values() or given.breaks_atomic_requests):
            self.steps = given.steps_in_atomic_requests or given.steps
        self.handler = Handling(*given.does)
        self.entered = self.kept = self.recorded = 0
        self.first = None
        self.awaits_correction = False
        policy = {**given.policy, "mode": mode}
        members = {"permission_classes": [AllowAny]} if given.open and way not in (*PLAIN.values(), bare) else {}
        for name in ("things", "others"):
            site.add(way(self.handler, policy, name, **members), name)

    def walk(self) -> None:
        for step in self.steps:
            self.take(step)

    def take(self, step: Step) -> None:
        response = self.site.send(**step.send)
        assert response.status_code == step.status, response.content
        self.entered += step.kind in ENTERED
        self.kept += step.kind in KEPT
        self.recorded += step.kind in RECORDED and not self.awaits_correction  # A correction replaces the refusal.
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
            self.first, self.awaits_correction = response, step.kind is Kind.CORRECTABLE


def possible(scenarios, way):
    """Those that this database and this way in can play."""
    for given in scenarios:
        without_postgres = given.needs_postgres and connection.vendor != "postgresql"
        if not without_postgres and not (given.rest_only and way in PLAIN.values()):
            yield given
