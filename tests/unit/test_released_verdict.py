"""Which failures of the latest release's tests fail ``tests.programs.released_example``."""

import pytest

from tests.programs.released_example.verdict import Reason, Run, judge, read_run

TABLE = {"test_a.py::test_text": (Reason.CHANGED_WORDING, "The text is shorter.")}


@pytest.mark.parametrize(
    ("run", "is_compatible"),
    [
        pytest.param(Run(1, failed={"test_a.py::test_text[de]"}), True, id="listed"),
        pytest.param(Run(1, failed={"test_a.py::test_text", "test_a.py::test_texts"}), False, id="not listed"),
        pytest.param(Run(1, failed={"test_a.py"}), False, id="file not imported"),
        pytest.param(Run(2, passed={"test_a.py::test_text"}), False, id="interrupted"),
        pytest.param(Run(1, passed={"test_a.py::test_text"}), False, id="failure not reported"),
        pytest.param(Run(5), False, id="no tests"),
    ],
)
def test_only_a_complete_run_with_no_other_failures_than_the_listed_ones_passes(run, is_compatible):
    assert judge([run], TABLE)[0] is is_compatible


def test_an_entry_whose_test_passes_is_reported():
    is_compatible, lines = judge([Run(0, passed={"test_a.py::test_text"})], TABLE)
    assert is_compatible
    assert lines[0].startswith("Did not fail.")


def test_a_report_is_read_with_the_ids_of_pytest(tmp_path):
    report = tmp_path / "report.xml"
    report.write_text(
        """<testsuite>
        <testcase classname="tests.test_a" name="test_passes"/>
        <testcase classname="tests.test_a" name="test_skipped"><skipped/></testcase>
        <testcase classname="tests.test_a.TestGroup" name="test_fails[1.5]"><failure/></testcase>
        <testcase classname="" name="tests.test_b"><error/></testcase>
        </testsuite>"""
    )
    failed = {"tests/test_a.py::TestGroup::test_fails[1.5]", "tests/test_b.py"}
    assert read_run(1, report) == Run(1, {"tests/test_a.py::test_passes"}, failed)
