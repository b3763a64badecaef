"""Convert settings that come from the environment, where everything is text.

Each function returns what it cannot convert as it is, so that the validator of the setting refuses it by name.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta

from .states import IdempotencyMode

_BOOLEANS = {
    **dict.fromkeys(("true", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "no", "n", "off", "0"), False),
}

_UNITS = {
    spelling: timedelta(**{f"{unit}s": 1})
    for unit, *short in (
        ("millisecond", "ms"),
        ("second", "s", "S", "sec", "secs"),
        ("minute", "m", "min", "mins"),  # "M" may mean months.
        ("hour", "h", "H", "hr", "hrs"),
        ("day", "d", "D"),
        ("week", "w", "W"),
    )
    for spelling in (unit, f"{unit}s", *short)
}
_AMOUNT = re.compile(r"(\d+(?:\.\d+)?)\s*([A-Za-z]+)\s*")


def to_boolean(value: object) -> object:
    return _BOOLEANS.get(str(value).strip().lower(), value) if isinstance(value, str | int) else value


def to_integer(value: object) -> object:
    return int(value) if isinstance(value, str) and value.strip().isdecimal() else value


def to_mode(value: object) -> object:
    return IdempotencyMode.__members__.get(value.strip().upper(), value) if isinstance(value, str) else value


def to_list(value: object) -> object:
    """Split a text at its commas. An empty one is no list: a variable that is not set must switch nothing off."""
    if isinstance(value, str):
        return [part.strip() for part in value.split(",") if part.strip()] or value
    if isinstance(value, list | tuple):  # env.list() keeps the space after a comma.
        return [part.strip() if isinstance(part, str) else part for part in value]
    return value


def to_duration(value: object, parse_other: Callable[[str], timedelta | None]) -> object:
    """Convert a number of seconds, a text such as ``1h 30m``, or one that ``parse_other`` reads."""
    with suppress(OverflowError, ValueError):
        if isinstance(value, int | float) and not isinstance(value, bool):
            return timedelta(seconds=value)
        if isinstance(value, str) and (text := value.strip()):
            amounts = _AMOUNT.findall(text)
            if not _AMOUNT.sub("", text) and all(unit in _UNITS for _, unit in amounts):
                return sum((float(number) * _UNITS[unit] for number, unit in amounts), timedelta())
            # Django would read "86,400" as 86.4 seconds.
            if not re.fullmatch(r"\d+,\d{3}", text) and (parsed := parse_other(text)) is not None:
                return parsed
    return value
