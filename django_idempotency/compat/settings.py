"""The settings that only format 1 had."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any

from ..conf import SETTINGS, Setting, Settings
from ..core.policy import IdempotencyPolicy, ResolvedPolicy
from .deprecation import warn

_duration, _header, _boolean = SETTINGS["RETENTION"], SETTINGS["HEADER"], SETTINGS["REQUIRED"]

_PATTERNS_AND_SUCCESSORS = {
    "COUNTS_RETENTION": (_duration, "the default of 14 days, and PROMETHEUS for a longer history"),
    "DETACH_TIMEOUT": (_duration, "the default of one minute"),
    "REPLAYED_HEADER": (_header, "the header Idempotent-Replayed"),
    "STRICT_KEYS": (_boolean, "the field key of a policy"),
    "TOMBSTONES": (_duration, "a longer RETENTION, or REFUSE_LATE"),
}


def find_setting(name: str) -> Setting | None:
    """Return the former setting of this name, with a warning. None if there never was one."""
    if name not in _PATTERNS_AND_SUCCESSORS:
        return None
    pattern, successor = _PATTERNS_AND_SUCCESSORS[name]
    warn(f"IDEMPOTENCY[{name!r}]", successor)
    return Setting(None, pattern.validate, f"It is deprecated. Use {successor} instead.", kind=type(pattern.default))


class SettingsWithTombstones(Settings):
    """Keeps each record for as long as its tombstone would have refused the key. A late retry is replayed."""

    def __init__(self, values: dict[str, Any]) -> None:
        self._without = Settings(values)
        self._longer: timedelta = values["TOMBSTONES"]
        super().__init__(values | {name: values[name] + self._longer for name in ("RETENTION", "MAX_RETENTION")})

    def resolve(self, policy: IdempotencyPolicy) -> ResolvedPolicy:
        resolved = self._without.resolve(policy)
        return replace(resolved, retention=resolved.retention + self._longer)
