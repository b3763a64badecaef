"""The warning that each old name gives."""

from __future__ import annotations

import warnings
from inspect import currentframe

_BETWEEN = ("django_idempotency", "dataclasses", "importlib")


def warn(old: str, successor: str) -> None:
    """Warn at the nearest line outside this package, which is usually the one to change."""
    level, frame = 1, currentframe()
    while frame and frame.f_globals.get("__name__", "").partition(".")[0] in _BETWEEN:
        level += "importlib._bootstrap" not in frame.f_code.co_filename  # warn() does not count these.
        frame = frame.f_back
    warnings.warn(f"{old} is deprecated. Use {successor} instead.", DeprecationWarning, stacklevel=level)
