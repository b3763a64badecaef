"""How ``.ci/run`` reports on its parts. The script is the real one, and the parts are small ones."""

import re
import shutil
import subprocess
import sys

import pytest

from tests.support.repository.releases import ROOT

pytestmark = [pytest.mark.wide, pytest.mark.skipif(sys.platform != "linux", reason="needs the Bash of Linux")]

PARTS = """
part_first() { export LEFT_BEHIND=yes; echo "=== 3 passed, 1 xfailed in 0.1s ==="; }
part_second() { trap true EXIT; %s; echo "went on"; }
part_third() { test -z "${LEFT_BEHIND:-}"; echo "5 passed in 0.2s"; }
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


def test_ci_runs_only_the_named_part(run):
    finished = run("second")
    assert (finished.returncode, read_results(finished)) == (0, {"second": "passed"})


def test_an_unknown_part_is_refused_before_any_part_runs(run):
    finished = run("first", "fourth")
    assert (finished.returncode, finished.stdout) == (2, "")
    assert "Choose from: first second third" in finished.stderr


def test_ci_lists_its_parts(run):
    assert run("--list").stdout == "first\nsecond\nthird\n"


def test_each_django_of_the_classifiers_has_a_part(scripts):
    named = re.findall(r"Framework :: Django :: ([\d.]+)", (ROOT / "pyproject.toml").read_text())
    versions = dict(re.findall(r"(\w+): django[>=]=([\d.]+)", (ROOT / "tox.ini").read_text()))
    factors = re.findall(r"tox run -e py\d+-(\w+)", (scripts / "parts.sh").read_text())
    assert {versions[factor] for factor in factors} == set(named)
