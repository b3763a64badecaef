"""Two statements of "Why an ATOMIC request acts once": which verdict runs the view, and how much code is involved."""

import inspect
import re
import sys
from pathlib import Path

import pytest
from django.db import connection

from django_idempotency.core.states import ClaimAnswer, Verdict
from django_idempotency.storage import store_for
from tests.support.databases import claim_paths
from tests.support.repository.releases import ROOT

from .site import Handling, problem, records, rows
from .table import answers
from .ways import viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

COUNTED = [ROOT / "django_idempotency" / folder for folder in ("claims", "storage", "transactions")]


@pytest.mark.parametrize("verdict", [Verdict.FOUND, "a new verdict"])
def test_a_verdict_that_is_not_claimed_and_has_no_record_is_refused_and_runs_no_view(site, monkeypatch, mode, verdict):
    handler = Handling(answers())
    site.add(viewset(handler, {"mode": mode}))
    for method in ("claim", "claim_committed", "claim_and_begin"):
        monkeypatch.setattr(type(store_for("default")), method, lambda *_, **__: ClaimAnswer(verdict))
    response = site.send()
    assert (handler.entered, rows(), records("sealed")) == (0, 0, 0)
    assert (response.status_code, problem(response)) == (503, "store-unavailable")


def count_entered_lines(send):
    """Count each function whole, with its comments and the branches that are not taken."""
    entered = set()
    sys.setprofile(lambda frame, *_: entered.add(frame.f_code))
    try:
        assert send().status_code == 201
    finally:
        sys.setprofile(None)
    lines = set()
    for code in entered:
        # A lambda or a comprehension is part of its function.
        if Path(code.co_filename).resolve().parent in COUNTED and not code.co_name.startswith("<"):
            source, first = inspect.getsourcelines(code)
            lines.update((code.co_filename, first + offset) for offset in range(len(source)))
    return len(lines)


@claim_paths.on_both()
def test_a_successful_request_enters_no_more_lines_than_the_architecture_says(site):
    """This leaves out the text of the SQL, and the other folders, such as ``http/``, ``core/`` and ``internals/``."""
    if connection.vendor != "postgresql":
        pytest.skip("the page is about PostgreSQL")
    page = (ROOT / "docs/explanation/architecture.md").read_text(encoding="utf-8")
    (most_lines,) = re.findall(r"enters functions with under ([\d,]+) lines", page)
    site.add(viewset(Handling(answers()), {}))
    site.send(key="first")  # It also looks for partitions.
    assert 0 < count_entered_lines(site.send) < int(most_lines.replace(",", ""))
