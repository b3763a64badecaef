"""How ``.ci/run`` reports on its parts, which are small ones here, and which tests its real parts choose."""

import re
import shutil
import subprocess
import sys

import pytest

from tests.programs.protections import EXPECTED_IN, NOTICED_LATER, PROTECTIONS
from tests.support.databases import claim_paths
from tests.support.repository.releases import ROOT
from tests.support.repository.tiers import DATABASE_PATHS, SAMPLES, SLOW_TOOLS

pytestmark = [pytest.mark.wide, pytest.mark.skipif(sys.platform != "linux", reason="needs the Bash of Linux")]

PARTS = """
part_first() { export LEFT_BEHIND=yes; echo "=== 3 passed, 1 xfailed in 0.1s ==="; }
part_second() { trap true EXIT; %s; echo "went on"; }
part_third() { test -z "${LEFT_BEHIND:-}"; echo "5 passed in 0.2s"; }
part_slow() { # only with --all
    true
}
fail_in_the_middle() { false; true; }
"""


@pytest.fixture
def scripts():
    if not (ROOT / ".ci").is_dir():
        pytest.skip("the sdist has no .ci")
    return ROOT / ".ci"


@pytest.fixture
def run(scripts, tmp_path):
    def run(*arguments, second="true"):
        copy = shutil.copytree(scripts, tmp_path / ".ci")
        (copy / "parts.sh").write_text(PARTS % second)
        return subprocess.run(["bash", copy / "run", *arguments], capture_output=True, text=True, check=False)

    return run


def read_results(finished):
    return dict(re.findall(r"\d s  (\w+) +(passed|FAILED)", finished.stdout))


def test_ci_runs_all_parts_and_ends_with_the_closing_line_of_pytest(run):
    finished = run()
    assert finished.returncode == 0
    assert read_results(finished) == {"first": "passed", "second": "passed", "third": "passed"}
    assert finished.stdout.endswith("=== 3 passed, 1 xfailed in 0.1s ===\n")


@pytest.mark.parametrize("failure", ["false", "false | cat", "fail_in_the_middle", "text=$(fail_in_the_middle)"])
def test_a_failure_in_the_middle_of_a_part_fails_it_and_the_run_but_not_the_next_part(run, failure):
    finished = run(second=failure)
    assert finished.returncode == 1
    assert read_results(finished) == {"first": "passed", "second": "FAILED", "third": "passed"}
    assert "went on" not in finished.stdout


def test_a_failed_part_leaves_its_report_and_has_the_last_line(run, tmp_path):
    finished = run(second="echo '1 failed, 2 passed in 0.3s'; false")
    assert finished.stdout.endswith("1 failed, 2 passed in 0.3s\n")
    assert (tmp_path / "build/ci/second.log").read_text() == "1 failed, 2 passed in 0.3s\n"


def test_the_end_of_the_output_names_the_failed_tests(run):
    named = "ERROR tests/test_a.py::test_one - OSError\nFAILED tests/test_b.py::test_two\n"
    finished = run(second=f"printf '{named}'; echo 'SKIPPED [1] tests/test_c.py:3'; false")
    assert finished.stdout.endswith(f"in all\n{named}")


def test_ci_runs_only_the_named_part(run):
    finished = run("second")
    assert (finished.returncode, read_results(finished)) == (0, {"second": "passed"})


def test_all_adds_the_parts_that_the_shorter_run_leaves_out(run):
    assert [*read_results(run("--all"))] == ["first", "second", "third", "slow"]


def test_an_unknown_part_is_refused_before_any_part_runs(run):
    finished = run("first", "fourth")
    assert (finished.returncode, finished.stdout) == (2, "")
    assert "Choose from: first second third" in finished.stderr


@pytest.mark.parametrize(("options", "everything"), [([], "false"), (["--all"], "true")])
def test_a_part_learns_whether_to_run_everything(run, options, everything):
    finished = run(*options, "second", second=f"test $everything = {everything}")
    assert read_results(finished) == {"second": "passed"}


def read_options(scripts, part, *, everything):
    """Return what a real part passes to tox. Nothing is installed or started."""
    helpers = re.findall(r"^(\w+)\(\)", (scripts / "setup.sh").read_text(), re.MULTILINE)
    script = [*(f"{name}() {{ :; }}" for name in helpers), 'tox() { echo "$@"; }', "source parts.sh", f"part_{part}"]
    command = ["bash", "-euc", "\n".join([f"everything={str(everything).lower()}", *script])]
    return (
        subprocess.run(command, cwd=scripts, capture_output=True, text=True, check=True).stdout.split(" -- ")[1].split()
    )


def test_only_the_shorter_run_narrows_the_tier_thorough(scripts):
    assert read_options(scripts, "thorough", everything=False) == ["-q", "-n3", "--tier=thorough", "--narrow=wide"]
    assert read_options(scripts, "thorough", everything=True) == ["-q", "-n3", "--tier=thorough", "--cov"]


def test_the_shorter_run_keeps_each_test_that_notices_a_missing_protection_and_each_sample():
    pytest.importorskip("stripe", reason="needs the extra test-thorough")
    files = {test.file for test in NOTICED_LATER.values()} | {each.partition("::")[0] for each in SAMPLES}
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--tier=thorough", "--narrow=wide", *files]
    collected = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert [test.name for test in NOTICED_LATER.values() if test.name not in collected] == []
    assert [each for each in SAMPLES if each not in collected] == []
    assert "deselected" in collected


@pytest.mark.parametrize("part", ["plain", "oldest"])
def test_other_versions_get_the_whole_tier_wide(scripts, part):
    options = read_options(scripts, part, everything=True)
    assert [each for each in options if each.startswith(("--tier", "--narrow"))] == ["--tier=wide"]


def test_each_folder_of_the_narrow_run_has_tests():
    assert [path for path in (*DATABASE_PATHS, *SLOW_TOOLS) if not (ROOT / path).exists()] == []


def test_only_the_tier_quick_runs_the_scenarios_with_plain_statements(monkeypatch):
    monkeypatch.delenv(claim_paths.VARIABLE, raising=False)
    scenario = next(claim_paths.SCENARIOS.glob("test_*.py"))
    assert claim_paths.path_of_test(scenario, "quick") == "plain"
    assert claim_paths.path_of_test(scenario, "thorough") == "functions"


def test_the_tier_quick_looks_for_a_broken_sql_function_with_the_functions(monkeypatch):
    monkeypatch.delenv(claim_paths.VARIABLE, raising=False)
    files = [
        file for name, file in EXPECTED_IN.items() if any(edit.file.endswith(".sql") for edit in PROTECTIONS[name])
    ]
    assert {claim_paths.path_of_test(ROOT / file, "quick") for file in files} == {"functions"}


def test_ci_lists_its_parts(run):
    assert run("--list").stdout == "first\nsecond\nthird\n"


def test_each_django_of_the_classifiers_has_a_part(scripts):
    named = re.findall(r"Framework :: Django :: ([\d.]+)", (ROOT / "pyproject.toml").read_text())
    versions = dict(re.findall(r"(\w+): django[>=]=(\d+\.\d+)", (ROOT / "tox.ini").read_text()))
    factors = re.findall(r"tox run -e py\d+-(\w+)", (scripts / "parts.sh").read_text())
    assert {versions[factor] for factor in factors} == set(named)
