"""The requests that a person has released in the admin. Each may have taken effect, although its record is gone.

Only the admin's history outlives a release. The name in such an entry therefore says what the request was and when it
was received, and ends with *tags*, by which its customer finds it. It has only these hashes of the caller, because
nothing prunes the history, and a scope may name a person or contain a credential.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from itertools import accumulate

from django.contrib.admin.models import LogEntry
from django.db.models import Q, QuerySet

from ..core.scope import escape_principal
from ..investigation.display import describe_caller, describe_request
from ..investigation.repeats import CLOSE
from ..models import IdempotencyKey

RELEASED = "Let a retry run it again."
"""Begins the entry in the history of a key that a person has released."""

TRIES_AGAIN_WITHIN = timedelta(days=7)
"""How long after a release a new key may be its retry. Without an end, no request of that customer would be "done"."""

_NAME = re.compile(r"(?P<request>.*), received (?P<received>\S+) \[[#0-9a-f ]+\]", re.DOTALL)
_LONGEST_NAME = 200  # that of the column
_MOST_CALLER_TAGS = 3


@dataclass(frozen=True)
class Release:
    entry: LogEntry
    request: str
    received: datetime


def name_released(key: IdempotencyKey) -> str:
    """Return the name for the entry in the history, which ``read_release`` reads."""
    # A user is also found by the requests of each credential, whose principal is "user/credential".
    parts = key.scope.partition(" ")[0].split("/", _MOST_CALLER_TAGS - 1)
    callers = accumulate(parts, lambda start, part: f"{start}/{part}")
    tags = " ".join(_make_tag(key.database, each) for each in (key.scope, *callers))
    ending = f", received {key.claimed_at.astimezone(UTC).isoformat(timespec='milliseconds')} [{tags}]"
    return describe_request(key)[: _LONGEST_NAME - len(ending)] + ending


def read_release(entry: LogEntry) -> Release | None:
    """Return None for another decision, and for a release of format 10, whose name is only the record's id."""
    name = _NAME.fullmatch(entry.object_repr)
    if name is None:
        return None
    received = datetime.fromisoformat(name["received"])
    if entry.action_time.tzinfo is None:  # USE_TZ is off.
        received = received.astimezone().replace(tzinfo=None)
    return Release(entry, name["request"], received)


def was_released(key: IdempotencyKey) -> bool:
    """A release deletes the record, so this one is then of a later run."""
    return _select_releases().filter(object_id=str(key.pk)).exists()


def find_releases_of(alias: str, principals: Iterable[str]) -> list[Release]:
    """Return the releases of one customer, who may be any of these principals."""
    tagged = Q(pk__in=[])
    for principal in principals:
        for spelling in (principal, escape_principal(principal)):
            tagged |= Q(object_repr__contains=_make_tag(alias, spelling))
    return _read_all(_select_releases().filter(tagged))


def find_releases_near(key: IdempotencyKey) -> list[Release]:
    """Return the releases under other keys of this caller and endpoint that may have had the same purpose.

    Fingerprints are not compared, because a retry with a new card token has another one.
    """
    if not describe_caller(key):  # The scope is shared, so a release may be anybody's.
        return []
    entries = _select_releases().filter(
        object_repr__contains=_make_tag(key.database, key.scope),
        action_time__gte=key.claimed_at - TRIES_AGAIN_WITHIN,
    )
    releases = _read_all(entries.exclude(object_id=str(key.pk)))
    return [release for release in releases if release.received <= key.claimed_at + CLOSE]


def _read_all(entries: QuerySet[LogEntry]) -> list[Release]:
    return list(filter(None, map(read_release, entries)))


def _select_releases() -> QuerySet[LogEntry]:
    return LogEntry.objects.select_related("user").filter(
        content_type__app_label="django_idempotency",
        content_type__model="idempotencykey",
        change_message__startswith=RELEASED,
    )


def _make_tag(alias: str, name: str) -> str:
    """The database counts too, because each may belong to a tenant with users of its own."""
    return "#" + sha256(f"{alias} {name}".encode(errors="surrogatepass")).hexdigest()[:12]
