"""Tell an exception by which a project refuses a request, such as ``WrongPin``, from a crash.

A refusal keeps the writes of its view, such as the count of wrong PINs, and its response is recorded. So an outage must
not look like one: ``raise GatewayDown from ConnectionError`` would commit a debit without its credit.
"""

import sys
from collections.abc import Iterator
from pathlib import PurePath

from django.conf import settings
from django.core.exceptions import ObjectDoesNotExist
from django.db import Error as DatabaseFailure

from ..core.outcome_rules import declared_status

_FRAMEWORKS = ("django", "django_idempotency", "rest_framework")
"""These are never the project, although a URLconf may name one of their views."""

_OF_MODELS = ("DoesNotExist", "RelatedObjectDoesNotExist", "MultipleObjectsReturned")
"""Django creates classes of these names in the module of each model."""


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
    # A project may be installed in site-packages itself.
    if package in (_package_of(view), _package_of(str(getattr(settings, "ROOT_URLCONF", "")))):
        return True
    file = getattr(sys.modules.get(cls.__module__), "__file__", None)
    if file is None or package in sys.stdlib_module_names:
        return False
    return {"site-packages", "dist-packages"}.isdisjoint(PurePath(file).parts)


def _package_of(dotted_path: str) -> str:
    return dotted_path.partition(".")[0]


def _may_be_outage(error: BaseException, view: str) -> bool:
    if isinstance(error, OSError | DatabaseFailure):
        return True
    # Projects make refusals of a failed look-up, and of built-in errors such as the ValueError of int().
    is_harmless = isinstance(error, ObjectDoesNotExist) or type(error).__module__ == "builtins"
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
