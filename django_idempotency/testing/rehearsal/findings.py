"""Collect the findings of all processes of a test run in one file, and print them when the run ends."""

from __future__ import annotations

import atexit
import json
import os
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable
from enum import IntEnum
from functools import cache
from pathlib import Path
from tempfile import mkstemp
from typing import NamedTuple

_FILE_VARIABLE = "IDEMPOTENCY_REHEARSAL_FILE"
"""The workers of pytest-xdist and of ``--parallel`` inherit it."""


class Result(IntEnum):
    """In the order of the list. A terminal shows the end, so the most urgent comes last."""

    REPLAYED = 1
    NOT_TRIED = 2
    RAN_TWICE = 3
    WARNED = 4
    FAILED = 5
    REFUSED = 6

    @property
    def label(self) -> str:
        return self.name.lower().replace("_", " ")


class Finding(NamedTuple):
    endpoint: str
    result: Result
    detail: str = ""


@cache  # A test may clear the environment.
def prepare_file() -> Path:
    """Return the file of the run. The first process creates it, and prints the list when it exits."""
    if _FILE_VARIABLE not in os.environ:
        descriptor, name = mkstemp(prefix="idempotency-rehearsal-")
        os.close(descriptor)
        os.environ[_FILE_VARIABLE] = name
        atexit.register(_print_findings, Path(name), os.getpid())
    return Path(os.environ[_FILE_VARIABLE])


def add_finding(finding: Finding) -> None:
    # One unbuffered write, so that the lines of several processes do not mix.
    with prepare_file().open("ab", buffering=0) as file:
        file.write(json.dumps(finding).encode() + b"\n")


def _print_findings(file: Path, first_process: int) -> None:
    if os.getpid() != first_process:  # A fork inherits the exit handlers.
        return
    findings = []
    for line in file.read_bytes().splitlines():
        endpoint, result, detail = json.loads(line)
        findings.append(Finding(endpoint, Result(result), detail))
    file.unlink()
    sys.stdout.flush()
    sys.stderr.write(f"\n{format_findings(findings)}\n")


def format_findings(findings: Iterable[Finding]) -> str:
    by_endpoint = _group_by_endpoint(findings)
    if not by_endpoint:
        return "IDEMPOTENCY_REHEARSE is set, but no test has sent a write with Django's test client."
    lines = ["Idempotency rehearsal", ""]
    totals: Counter[Result] = Counter()
    for group in sorted(by_endpoint, key=lambda group: group[-1].result):
        totals.update({finding.result for finding in group})
        lines.append(group[0].endpoint)
        for finding in group:
            line = f"    {finding.result.label}"
            if finding.detail:
                line += f": {finding.detail}"
            lines.append(line)
    summary = ", ".join(f"{totals[result]} {result.label}" for result in sorted(totals))
    return "\n".join([*lines, "", f"Endpoints: {summary}."])


def _group_by_endpoint(findings: Iterable[Finding]) -> list[list[Finding]]:
    distinct = sorted(set(findings))
    tried = {each.endpoint for each in distinct if each.result not in (Result.NOT_TRIED, Result.WARNED)}
    groups = defaultdict(list)
    for finding in distinct:
        # Most endpoints also have tests of invalid requests, which would only fill the list.
        if finding.result is Result.NOT_TRIED and finding.endpoint in tried:
            continue
        groups[finding.endpoint].append(finding)
    return list(groups.values())
