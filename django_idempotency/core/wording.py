"""Text for terminals and logs, in English."""

from __future__ import annotations

from datetime import timedelta


def number_of(n: int, one: str) -> str:
    """Return, for example, ``1 record`` or ``2,000 records``."""
    noun = one if n == 1 else f"{one}s"
    return f"{n:,} {noun}"


def in_words(duration: timedelta) -> str:
    """Return ``3 hours``: one unit is enough to recognise what takes long."""
    seconds = duration.total_seconds()
    for unit, length in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length:.0f} {unit}"
    return f"{seconds:.0f} seconds"


def in_seconds(duration: timedelta) -> str:
    return f"{duration.total_seconds():g} s"


def visible(text: str) -> str:
    """Return ``text`` with its control characters escaped, such as ``\\x1b``.

    Text from a client or another system could otherwise clear a terminal, or forge a line in a log.
    """
    shown = []
    for char in text:
        if char.isprintable():
            shown.append(char)
        else:
            shown.append(ascii(char).strip("'"))
    return "".join(shown)


def advise_to_migrate(alias: str) -> str:
    return f"Run manage.py migrate django_idempotency --database {alias}."
