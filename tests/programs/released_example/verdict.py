"""Compare the failures of the release's tests with the table of those that may fail."""

import xml.etree.ElementTree as ET
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path

from pytest import ExitCode  # noqa: PT013 - no test


class Reason(Enum):
    """The only reasons for which a released test may fail."""

    CORRECTED_RESULT = "a corrected result"
    CHANGED_WORDING = "changed wording"
    PRIVATE_NAME = "a private name"


@dataclass
class Run:
    status: int
    passed: set[str] = field(default_factory=set)
    failed: set[str] = field(default_factory=set)

    @property
    def is_complete(self) -> bool:
        """Whether the failed tests are all that went wrong. With ``-k``, one of the runs may have no tests."""
        if self.status == ExitCode.TESTS_FAILED:
            return bool(self.failed)
        return self.status in (ExitCode.OK, ExitCode.NO_TESTS_COLLECTED)


def read_run(status: int, report: Path) -> Run:
    """Read pytest's JUnit report, which is missing if pytest could not start."""
    run = Run(status)
    if not report.exists():
        return run
    for case in ET.parse(report).iter("testcase"):
        results = {child.tag for child in case}
        if results & {"failure", "error"}:
            run.failed.add(name_test(case))
        elif "skipped" not in results:
            run.passed.add(name_test(case))
    return run


def name_test(case: ET.Element) -> str:
    """Return ``tests/unit/test_keys.py::test_name[case]``, or only the path of a file that cannot be imported."""
    parts = [*case.get("classname", "").split("."), case.get("name", "")]
    if not parts[0]:
        return f"{parts[1].replace('.', '/')}.py"
    end = next(number for number, part in enumerate(parts, 1) if part.startswith("test_"))
    return "::".join([f"{'/'.join(parts[:end])}.py", *parts[end:]])


def covers(entry: str, test: str) -> bool:
    return entry in (test, test.partition("[")[0])


def judge(runs: list[Run], may_fail: Mapping[str, tuple[Reason, str]]) -> tuple[bool, list[str]]:
    """Return whether today's package is compatible, and the lines to print."""
    failed = {test for run in runs for test in run.failed}
    passed = {test for run in runs for test in run.passed} - failed
    lines = []
    for entry, (reason, change) in may_fail.items():
        if any(covers(entry, test) for test in failed):
            lines.append(f"May fail, for {reason.value}: {entry}. {change}")
        else:
            lines.append(f"Did not fail. After a whole run, remove it from may_fail.py: {entry}")

    unlisted = sorted(test for test in failed if not any(covers(entry, test) for entry in may_fail))
    faults = [f"BROKEN: {test}" for test in unlisted]
    faults += [f"BROKEN: pytest ended with status {run.status}" for run in runs if not run.is_complete]
    if not passed and not failed:
        faults.append("BROKEN: no test has run")
    total = f"{len(passed)} passed, {len(failed) - len(unlisted)} failed as listed, {len(unlisted)} failed otherwise"
    return not faults, [*lines, *faults, total]
