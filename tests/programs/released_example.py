"""``python -m tests.programs.released_example``: run the latest release's example and its tests on today's package.

Today's example changes together with the package, so it cannot show that an existing project keeps working.
Arguments are passed on to pytest.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.releases import LATEST_RELEASE, ROOT, export

PACKAGE = "django_idempotency"

TESTS = [
    "tests/integration/example",
    "tests/acceptance/crash/test_promise.py",
    # These test the example's PostgreSQL and its card processor, which do not use the package.
    "--ignore=tests/integration/example/test_postgres.py",
    "--ignore=tests/integration/example/test_processor.py",
]

LOCATE = f"import {PACKAGE}, example_project; print({PACKAGE}.__file__); print(example_project.__file__)"


def link_todays_package(project: Path) -> None:
    shutil.rmtree(project / PACKAGE)
    (project / PACKAGE).symlink_to(ROOT / PACKAGE, target_is_directory=True)


def check_imports(project: Path, environment: dict[str, str]) -> None:
    """The tests would also pass with the released package, or with today's example."""
    located = subprocess.check_output([sys.executable, "-c", LOCATE], cwd=project, env=environment, text=True)
    package, example = (Path(line).resolve().parent for line in located.splitlines())
    assert package == ROOT / PACKAGE, f"The package is not today's, but {package}."
    assert example == project / "example_project", f"The example is not that of the release, but {example}."


def main() -> int:
    with TemporaryDirectory() as folder:
        project = export(LATEST_RELEASE, Path(folder).resolve())
        link_todays_package(project)
        # For the processes that the tests start: an editable installation would give them today's example.
        environment = os.environ | {"PYTHONPATH": str(project)}
        check_imports(project, environment)
        print(f"The example project and the tests of {LATEST_RELEASE[:8]}, on {ROOT / PACKAGE}", flush=True)
        command = [sys.executable, "-m", "pytest", "-n0", "--tier=full", *TESTS, *sys.argv[1:]]
        return subprocess.run(command, cwd=project, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
