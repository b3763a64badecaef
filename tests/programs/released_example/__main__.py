"""``python -m tests.programs.released_example``: run the latest release's tests, unchanged, on today's package.

Today's tests and example change together with the package, so they cannot show that an existing project keeps working.
Only the tests in ``may_fail.py`` may fail. Arguments, such as ``-k``, are passed on to pytest.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.repository.releases import LATEST_RELEASE, ROOT, export

from .may_fail import MAY_FAIL
from .verdict import Run, judge, read_run

PACKAGE = "django_idempotency"

# These test the repository of the release, and not what a project does with the package.
REPOSITORY_TESTS = [
    "tests/releases/upgrade",
    "tests/unit/test_architecture.py",
    "tests/unit/test_ci.py",
    "tests/unit/test_first_pages.py",
    "tests/unit/test_links_to_settings.py",
    "tests/unit/test_links_to_the_manual.py",
    "tests/unit/test_protections.py",
    "tests/unit/test_release.py",
    "tests/unit/test_released_verdict.py",
]

EXAMPLE_TESTS = ["tests/integration/example", "tests/acceptance/crash/test_promise.py"]

# The tier `wide` also has the admin, the commands and the checks. Three processes share two cores, as in CI.
WIDE_TIER = ["-n3", "--tier=wide", *(f"--ignore={path}" for path in REPOSITORY_TESTS + EXAMPLE_TESTS)]

EXAMPLE = [
    "-n0",
    "--tier=full",
    *EXAMPLE_TESTS,
    # These test the example's PostgreSQL and its card processor, which do not use the package.
    "--ignore=tests/integration/example/test_postgres.py",
    "--ignore=tests/integration/example/test_processor.py",
]

LOCATE = f"import {PACKAGE}, example_project; print({PACKAGE}.__file__); print(example_project.__file__)"


def copy_todays_package(project: Path) -> None:
    """Through a link, a released test could write into the checkout, or find today's docs beside the package."""
    shutil.rmtree(project / PACKAGE)
    shutil.copytree(ROOT / PACKAGE, project / PACKAGE)


def check_imports(project: Path, environment: dict[str, str]) -> None:
    """The tests would also pass with an installed release of the package, or with today's example."""
    located = subprocess.check_output([sys.executable, "-c", LOCATE], cwd=project, env=environment, text=True)
    package, example = (Path(line).resolve().parent for line in located.splitlines())
    assert package == project / PACKAGE, f"The package is not the copy of today's, but {package}."
    assert example == project / "example_project", f"The example is not that of the release, but {example}."


def run_tests(selection: list[str], project: Path, environment: dict[str, str]) -> Run:
    with TemporaryDirectory() as folder:
        report = Path(folder) / "report.xml"
        # A file that imports a private name must not keep the other files from running.
        options = [f"--junitxml={report}", "--continue-on-collection-errors"]
        command = [sys.executable, "-m", "pytest", *options, *selection, *sys.argv[1:]]
        status = subprocess.run(command, cwd=project, env=environment, check=False).returncode
        return read_run(status, report)


def main() -> int:
    with TemporaryDirectory() as folder:
        project = export(LATEST_RELEASE, Path(folder).resolve())
        copy_todays_package(project)
        # For the processes that the tests start: an editable installation would give them today's example.
        environment = os.environ | {"PYTHONPATH": str(project)}
        check_imports(project, environment)
        print(f"The example project and the tests of {LATEST_RELEASE[:8]}, on {ROOT / PACKAGE}", flush=True)
        runs = [run_tests(selection, project, environment) for selection in (WIDE_TIER, EXAMPLE)]
    is_compatible, lines = judge(runs, MAY_FAIL)
    print("", *lines, sep="\n")
    return 0 if is_compatible else 1


if __name__ == "__main__":
    sys.exit(main())
