"""Find the private names of Django and of the REST framework in the package's source, as the fence reads it."""

import ast
import re
from functools import cache
from importlib.util import find_spec
from pathlib import Path

from tests.packages.internals import fence

DJANGO, DRF = "django", "rest_framework"

OWNERS = {
    # The other library only uses these, or has another thing of that name.
    "_post": [DJANGO],
    "_read_started": [DJANGO],
    "_request": [DRF],
    # The package uses that of Python's SpooledTemporaryFile.
    "_file": [],
    # The package copies a response's attributes that begin with "_csp_". These are functions of Django's checks.
    "_csp_context_processor_configured": [],
    "_csp_middleware": [],
    "_csp_policy_contains_nonce": [],
    # These are names in the admin's HTML, for which Django has no object to ask, and which projects' own templates use.
    # The tests of the admin look for them in Django's pages, or send them.
    "_addanother": [],
    "_changelist_filters": [],
    "_continue": [],
    "_save": [],
    "_saveasnew": [],
}
"""The libraries in which to rename a name. By default, those are all whose source has it."""

COMPOSED = ("_auth", "_authenticator")
"""``would_authenticate`` puts these together at run time."""


def folder_of(library: str) -> Path:
    spec = find_spec(library)
    assert spec is not None
    return Path(str(spec.origin)).parent


@cache
def find_files_by_word(library: str) -> dict[str, list[Path]]:
    """Return the modules and templates that have each word, relative to the library's folder."""
    folder = folder_of(library)
    files: dict[str, list[Path]] = {}
    for path in (*folder.rglob("*.py"), *folder.rglob("*.html")):
        for word in set(re.findall(r"\w+", path.read_text(encoding="utf-8"))):
            files.setdefault(word, []).append(path.relative_to(folder))
    return files


def find_names(package: Path) -> list[tuple[str, str]]:
    """Return each library with each of its names that ``package`` uses."""
    used = {*_find_used(package), *COMPOSED}
    prefixes = tuple(name for name in used if name.endswith("_"))  # such as "_csp_"
    return sorted(
        (library, name)
        for library in (DJANGO, DRF)
        for name in find_files_by_word(library)
        if (name in used or name.startswith(prefixes)) and library in OWNERS.get(name, [library])
    )


def _find_used(package: Path) -> set[str]:
    trees = {path.relative_to(package): ast.parse(path.read_bytes()) for path in package.rglob("*.py")}
    uses = fence.find_foreign_names(trees)
    return {name for path, _, name in uses if not _is_of_other_package(path, name)}


def _is_of_other_package(path: Path, name: str) -> bool:
    if name in fence.LISTED:
        return not fence.LISTED[name].endswith(("of Django", "of the REST framework"))
    return path.parent == Path("internals") and path.stem != DRF
