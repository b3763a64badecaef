import argparse
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.repository.releases import ROOT, export

from . import __doc__ as description
from .copies import SAFE, Copies
from .names import find_names


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.programs.renames",
        description=description,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", help="by default, all that the package uses")
    parser.add_argument("--against", metavar="COMMIT", help="try the package of this commit")
    options = parser.parse_args()
    with TemporaryDirectory() as libraries, TemporaryDirectory() as release:
        root = export(options.against, Path(release)) if options.against else ROOT
        used = find_names(root / "django_idempotency")
        if unknown := set(options.names) - {name for _, name in used}:
            parser.error(f"The package does not use {', '.join(sorted(unknown))}.")
        chosen = [(library, name) for library, name in used if name in options.names or not options.names]
        copies = Copies(Path(libraries), root)
        unsafe = sum(not _try(copies, library, name) for library, name in chosen)
    print(f"{len(chosen) - unsafe} of {len(chosen)} renamings fail loudly and in time.")
    if unsafe:
        print("Prove the other names in internals/django/proofs.py or internals/rest_framework.py.")
    return int(bool(unsafe))


def _try(copies: Copies, library: str, name: str) -> bool:
    report = copies.run_without(library, name)
    verdict = copies.judge(report)
    print(f"{library:15} {name:30} {verdict}", flush=True)
    if verdict not in SAFE:
        wrong = {key: value for key, value in report["answers"].items() if value != copies.expected["answers"][key]}
        for step, result in (wrong | report["other_errors"] | report["errors"]).items():
            print(f"    {step}: {result}")
    return verdict in SAFE


if __name__ == "__main__":
    sys.exit(main())
