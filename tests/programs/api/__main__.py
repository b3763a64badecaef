"""``python -m tests.programs.api``: fail if a program that follows the latest release's docs would break."""

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.programs.api.accepted import ACCEPTED
from tests.programs.api.comparison import describe, find_breaks
from tests.support.repository.releases import LATEST_RELEASE, ROOT, export


def main() -> None:
    with TemporaryDirectory() as folder:
        release = export(LATEST_RELEASE, Path(folder))
        # By the docs of the release: deleting a page takes no promise back.
        old, new = (describe(project, release / "docs") for project in (release, ROOT))
    breaks = find_breaks(old, new)
    if unexpected := [each for each in breaks if each not in ACCEPTED]:
        advice = "Keep these working. If users gain by one, add it to accepted.py, and its step to the changelog:"
        sys.exit("\n  ".join([f"Programs written against {LATEST_RELEASE[:8]} would break. {advice}", *unexpected]))
    if stale := [each for each in ACCEPTED if each not in breaks]:
        sys.exit("\n  ".join(["Remove these from accepted.py, since nothing breaks in this way:", *stale]))
    print(
        f"The API of {LATEST_RELEASE[:8]} holds: {len(old['signatures'])} signatures, {len(old['facts'])} other facts, "
        f"{len(ACCEPTED)} accepted changes."
    )


if __name__ == "__main__":
    main()
