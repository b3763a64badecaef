"""``python -m tests.programs.api``: fail if a program that was written against a release would break."""

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.programs.api.comparison import describe, find_breaks
from tests.support.repository.releases import FORMATS, RELEASES, ROOT, export


def compare_with(commit: str) -> None:
    with TemporaryDirectory() as folder:
        release = export(commit, Path(folder))
        # By the docs of the release: deleting a page takes no promise back.
        old, new = (describe(project, release / "docs") for project in (release, ROOT))
    if breaks := find_breaks(old, new):
        sys.exit("\n  ".join([f"Programs written against {commit[:8]} would break. Keep these working:", *breaks]))
    print(f"The API of {commit[:8]} holds: {len(old['signatures'])} signatures, {len(old['facts'])} other facts.")


if __name__ == "__main__":
    # Before 0.1.0 there was no reference to read the names from. tests/releases/compat checks them.
    formats = [commit for number, commit in FORMATS.items() if number > 1]  # These were on main too.
    for commit in dict.fromkeys([*RELEASES.values(), *formats]):
        compare_with(commit)
