"""The time at which a client first sent a request, in seconds since the epoch."""

from __future__ import annotations

import re
from datetime import datetime
from uuid import UUID

from .errors import MalformedFirstSent

# A Date of RFC 9651, section 3.3.7, without parameters.
_EPOCH = re.compile(r"@(-?[0-9]{1,15})")
# RFC 3339, section 5.6. fromisoformat alone accepts other forms, and fewer on Python 3.10.
_RFC3339 = re.compile(
    r"([0-9]{4}-[0-9]{2}-[0-9]{2})[Tt ]([0-9]{2}:[0-9]{2}):([0-9]{2})(\.[0-9]+)?"
    r"([Zz]|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])"
)


def parse_first_sent(raw: str) -> float:
    """Parse ``@1659578233`` or ``2022-08-04T01:57:13Z``.

    :raises MalformedFirstSent: it has another form, or there is no such time.
    """
    value = raw.strip(" \t")
    match = _EPOCH.fullmatch(value)
    if match:
        return float(match[1])
    match = _RFC3339.fullmatch(value)
    if not match:
        raise MalformedFirstSent(
            "it must be a Date of RFC 9651 (@1659578233) or a time of RFC 3339 (2022-08-04T01:57:13Z)"
        )

    day, hour_and_minute, second, fraction, zone = match.groups()
    if second == "60":  # RFC 3339 allows leap seconds, and Python does not.
        second = "59"
    if zone in ("Z", "z"):
        zone = "+00:00"
    try:
        sent_at = datetime.fromisoformat(f"{day}T{hour_and_minute}:{second}{zone}")
    except ValueError:
        raise MalformedFirstSent("there is no such time") from None
    return sent_at.timestamp() + float(fraction or 0)


def time_of_uuid7(key: str) -> float | None:
    """Return the time in a UUID of version 7 (RFC 9562, section 5.7). None for any other key."""
    try:
        uuid = UUID(key)
    except ValueError:
        return None
    if uuid.version != 7:
        return None
    milliseconds = uuid.int >> 80  # the first 48 of 128 bits
    return milliseconds / 1000


def age_of(first_sent: float, now: float) -> float:
    """Return the seconds that have passed since. Clocks differ, so a time in the future counts as now.

    :raises MalformedFirstSent: the time is more than a year ahead. Milliseconds look like this, and so do the UUIDs of
        some libraries.
    """
    if first_sent - now > _YEAR:
        raise MalformedFirstSent("it is more than a year in the future")
    return max(0.0, now - first_sent)


_YEAR = 365 * 86400.0
