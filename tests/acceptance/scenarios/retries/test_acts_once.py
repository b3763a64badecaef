"""A statement of "Why an ATOMIC request acts once": only one verdict runs the view."""

import pytest

from django_idempotency.core.states import ClaimAnswer, Verdict
from django_idempotency.storage import store_for
from tests.acceptance.scenarios.site import Handling, problem, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@pytest.mark.parametrize("verdict", [Verdict.FOUND, "a new verdict"])
def test_a_verdict_that_is_not_claimed_and_has_no_record_is_refused_and_runs_no_view(site, monkeypatch, mode, verdict):
    handler = Handling(answers())
    site.add(viewset(handler, {"mode": mode}))
    for method in ("claim", "claim_committed", "claim_and_begin"):
        monkeypatch.setattr(type(store_for("default")), method, lambda *_, **__: ClaimAnswer(verdict))
    response = site.send()
    assert (handler.entered, rows(), records("sealed")) == (0, 0, 0)
    assert (response.status_code, problem(response)) == (503, "store-unavailable")
