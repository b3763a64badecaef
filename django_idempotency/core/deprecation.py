"""The warning that each old name gives."""

from __future__ import annotations

import warnings
from collections.abc import Collection
from inspect import currentframe

_BETWEEN = ("django_idempotency", "dataclasses", "importlib")


def warn(old: str, successor: str) -> None:
    """Warn at the nearest line outside this package, which is usually the one to change."""
    level = stack_level_outside(_BETWEEN)
    warnings.warn(f"{old} is deprecated. Use {successor} instead.", DeprecationWarning, stacklevel=level)


def stack_level_outside(packages: Collection[str]) -> int:
    """Return the caller's ``stacklevel`` for a warning at the nearest line outside these packages.

    Python hides a DeprecationWarning by the module of that line, and has ``skip_file_prefixes`` only from 3.12 on.
    """
    level = 1
    frame = currentframe()
    while frame is not None and frame.f_back is not None:
        frame = frame.f_back
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package not in packages:
            break
        if "importlib._bootstrap" not in frame.f_code.co_filename:  # warn() does not count these.
            level += 1
    return level
