"""Tell an exception by which a project refuses a request, such as ``WrongPin``, from a crash.

A refusal keeps the writes of its view, such as the count of wrong PINs, and its response is recorded. So an outage must
not look like one: ``raise GatewayDown from ConnectionError`` would commit a debit without its credit.
"""

import json
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import PurePath
lazy from importlib.metadata import Distribution, distributions

from django.conf import settings
from django.core.exceptions import ObjectDoesNotExist
from django.db import Error as DatabaseFailure

from ..core.outcome_rules import declared_status

_FRAMEWORKS = ("django", "django_idempotency", "rest_framework")
"""These are never the project, although a URLconf may name one of their views."""

_OF_MODELS = ("DoesNotExist", "RelatedObjectDoesNotExist", "MultipleObjectsReturned")
"""Django creates classes of these names in the module of each model."""

_CHECKERS = ("argon2", "builtins", "cryptography", "django", "itsdangerous", "jwt", "nacl", "rest_framework")
"""These reject an input, such as a wrong password, and an outage puts an ``OSError`` or a database error into the chain
of their exceptions. Other libraries report a gateway's 503 without either."""


def is_own_refusal(error: BaseException, view: str) -> bool:
    """Return whether ``error`` is a refusal, provided that the project answers it with a status below 500.

    :param view: the dotted path of the view.
    """
    if not _is_of_project(type(error), view) or (declared_status(error) or 0) >= 500:
        return False
    return not any(_may_be_outage(each, view) for each in _walk_chain(error))


def _is_of_project(cls: type[BaseException], view: str) -> bool:
    package = _package_of(cls.__module__)
    if package in _FRAMEWORKS or cls.__name__ in _OF_MODELS:
        return False
    urlconf = str(getattr(settings, "ROOT_URLCONF", ""))
    if package in (_package_of(view), _package_of(urlconf)):
        return True
    file = getattr(sys.modules.get(cls.__module__), "__file__", None)
    if file is None or package in sys.stdlib_module_names:
        return False
    return _is_file_of_project(cls.__module__, PurePath(file), urlconf)


@cache
def _is_file_of_project(module: str, file: PurePath, urlconf: str) -> bool:
    """Go by the distribution whose ``RECORD`` lists the file. That of an editable installation lists no sources."""
    depth = len(module.split(".")) + (file.stem == "__init__")
    root, listed = PurePath(*file.parts[:-depth]), "/".join(file.parts[-depth:])
    urls = urlconf.replace(".", "/")  # The module may not be imported yet, if a middleware chooses another URLconf.
    for distribution in distributions(path=[str(root)]):
        # Distribution.files is much slower, because it looks for each file on the disk.
        files = {line.partition(",")[0] for line in (distribution.read_text("RECORD") or "").splitlines()}
        if listed in files:
            return f"{urls}.py" in files or f"{urls}/__init__.py" in files or _is_from_folder(distribution)
    return {"site-packages", "dist-packages"}.isdisjoint(file.parts)  # Debian's packages have no RECORD.


def _is_from_folder(distribution: Distribution) -> bool:
    """Return whether it was installed from a folder of sources, as a member of a uv workspace is.

    A wheel's file or a Git URL does not count, because libraries are installed from those too. conda builds each
    library from a folder.
    """
    is_of_conda = (distribution.read_text("INSTALLER") or "").strip() == "conda"
    return not is_of_conda and "dir_info" in json.loads(distribution.read_text("direct_url.json") or "{}")


def _package_of(dotted_path: str) -> str:
    return dotted_path.partition(".")[0]


def _may_be_outage(error: BaseException, view: str) -> bool:
    if isinstance(error, OSError | DatabaseFailure):
        return True
    package = _package_of(type(error).__module__)
    is_declined_card = (package, type(error).__name__) == ("stripe", "CardError")
    is_harmless = isinstance(error, ObjectDoesNotExist) or package in _CHECKERS or is_declined_card
    return not (is_harmless or _is_of_project(type(error), view))


def _walk_chain(error: BaseException) -> Iterator[BaseException]:
    """Yield the exception with its causes and contexts, also those that ``from None`` hides, and those of a group."""
    seen, waiting = set(), [error]
    while waiting:
        link = waiting.pop()
        if id(link) not in seen:
            seen.add(id(link))
            yield link
            waiting += [each for each in (link.__cause__, link.__context__) if each is not None]
            if isinstance(link, BaseExceptionGroup):
                waiting += link.exceptions
