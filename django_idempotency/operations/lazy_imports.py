"""Carry out a project's ``lazy`` imports, one of which may declare an operation."""

import logging
import site
import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

from django.apps import apps

logger = logging.getLogger("django_idempotency")


def import_until(is_found: Callable[[], bool]) -> None:
    """Import the project's pending modules one by one. Libraries stay lazy, because they may be slow to import."""
    tried: set[str] = set()
    failures: dict[str, Exception] = {}
    while not is_found() and (pending := _list_pending(tried)):  # An imported module may have lazy imports too.
        for name in pending:
            tried.add(name)
            try:
                import_module(name)
            except Exception as error:  # noqa: BLE001 - A worker may lack what only the views need.
                # For "lazy from a import b", Python lists "a.b" too, which need not be a module.
                if not (isinstance(error, ModuleNotFoundError) and error.name == name):
                    failures[name] = error
            if is_found():
                return
    for name, failure in failures.items():
        logger.error("%s cannot be imported, so its operations are unknown.", name, exc_info=failure)


def _list_pending(tried: set[str]) -> list[str]:
    names = set(sys.lazy_modules) - tried
    return sorted(name for name in names if name not in sys.modules and _is_of_project(name.partition(".")[0]))


@cache
def _is_of_project(package: str) -> bool:
    """Return whether a top-level package has an installed app, or lies outside the folders of libraries."""
    if package in {"__main__", "django", "django_idempotency", *sys.stdlib_module_names}:
        return False
    if any(app.name.partition(".")[0] == package for app in apps.get_app_configs()):
        return True
    try:
        spec = find_spec(package)
    except ValueError:  # a module that was made at run time
        return False
    if spec is None:
        return False
    libraries = [*site.getsitepackages(), site.getusersitepackages()]
    places = spec.submodule_search_locations or [spec.origin or ""]
    return not any(Path(place).is_relative_to(folder) for place in places for folder in libraries)
