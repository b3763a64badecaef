"""The warning that each old name gives."""

from __future__ import annotations

import warnings

from ..internals.python import stack_level_outside

_BETWEEN = ("django_idempotency", "dataclasses", "importlib")


def warn(old: str, successor: str) -> None:
    """Warn at the nearest line outside this package, which is usually the one to change."""
    level = stack_level_outside(_BETWEEN)
    warnings.warn(f"{old} is deprecated. Use {successor} instead.", DeprecationWarning, stacklevel=level)
