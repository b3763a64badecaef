"""Attributes of a package that are imported on first use.

Python locks a module before it imports that module's package. If the package's ``__init__.py`` imports the module in
another thread, each thread waits for the other, and one of them gets an error. So a package whose modules are used in
many other folders exports its names through :func:`import_export`. Import any other package before its modules.
"""

from collections.abc import Collection, Mapping
from importlib import import_module
from types import ModuleType


def import_attribute(package: str, name: str, modules: Collection[str]) -> ModuleType:
    """Return one of a package's modules, for its ``__getattr__``."""
    missing = f"module {package!r} has no attribute {name!r}"
    if name not in modules:
        raise AttributeError(missing)
    try:
        return import_module(f"{package}.{name}")
    except Exception as error:  # hasattr() must still answer if the module needs an extra, an app or django.setup().
        raise AttributeError(f"{missing}: {error}") from error


def import_export(package: str, name: str, exports: Mapping[str, str]) -> object:
    """Return a name that a package exports, for its ``__getattr__``. ``exports`` has the relative path of each."""
    if name not in exports:
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    module, _, attribute = exports[name].rpartition(".")
    return getattr(import_module(module, package), attribute)
