"""Describe the unfinished keys in the same words for ``status`` and the dashboard."""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta

from django.utils.translation import gettext as _, ngettext, pgettext

from ..conf import current
from ..core.causes import WAITS_FOR_SYSTEM, Cause
from ..monitoring import history
from ..monitoring.incident import UnfinishedGroup
from ..monitoring.trend import Trend
from ..operations.discovery import load_operations
from .display import CAUSE_LABELS, format_duration, format_number


def write_headlines(groups: Sequence[UnfinishedGroup]) -> list[str]:
    """Return a line for each thing that keys wait for, the one with the most keys first."""
    by_awaited: defaultdict[str, list[UnfinishedGroup]] = defaultdict(list)
    for group in groups:
        if group.waiting:
            by_awaited[_name_awaited(group)].append(group)
    largest_first = sorted(by_awaited, key=lambda awaited: -count_waiting(by_awaited[awaited]))
    return [_write_headline(awaited, by_awaited[awaited]) for awaited in largest_first]


def write_notices(alias: str, groups: Sequence[UnfinishedGroup]) -> list[str]:
    """Return what an operator should know, although no check fails."""
    notices = []
    if failing := count_waiting([group for group in groups if group.cause is Cause.CODE_ERROR]):
        text = _("Keys that wait because of an error in your code or settings: %s. The page of each has the reason.")
        notices.append(text % format_number(failing))
    soon = sum(group.given_up_soon for group in groups)
    if soon:
        text = _("Calls that will be given up and declined within five minutes, unless they get through: %s.")
        notices.append(text % format_number(soon))
    if not current().COUNTS:
        return notices
    with suppress(history.CountsUnavailable):
        given_up = history.count_given_up(alias, since=timedelta(days=1))
        if given_up:
            text = _("Calls that were given up and declined in the last day (give_up_after): %s.")
            notices.append(text % format_number(given_up))
        if not load_operations() and history.last_sweep(alias) is None:  # With operations, W050 says so.
            notices.append(_("No sweep is known. Schedule the jobs sweep, prune and partitions before you go live."))
    return notices


def count_waiting(groups: Sequence[UnfinishedGroup]) -> int:
    return sum(group.waiting for group in groups)


def _name_awaited(group: UnfinishedGroup) -> str:
    """A system is named only if it is the cause. A key with changed code can have an open call too."""
    if group.cause not in WAITS_FOR_SYSTEM:
        return _("another attempt (%s)") % str(CAUSE_LABELS[group.cause])
    return group.system or _("the system that %s calls") % group.operation


def _write_headline(awaited: str, groups: Sequence[UnfinishedGroup]) -> str:
    number = count_waiting(groups)
    oldest = max(group.oldest_waiting or timedelta(0) for group in groups)
    return ngettext(
        "%(number)s request has been waiting for %(awaited)s for %(age)s",
        "%(number)s requests are waiting for %(awaited)s, the oldest for %(age)s",
        number,
    ) % {"number": format_number(number), "awaited": awaited, "age": format_duration(oldest)}


def describe_trend(trend: Trend | None) -> str:
    """Say only what has happened. The backlog may stop draining at any time, as when no sweeper runs."""
    if trend is None:
        return ""
    facts = {name: format_number(number) for name, number in vars(trend).items()}
    if trend.waiting > trend.before:
        return _("The backlog has grown from %(before)s to %(waiting)s in about %(minutes)s min.") % facts
    if trend.waiting < trend.before:
        return _("The backlog has shrunk from %(before)s to %(waiting)s in about %(minutes)s min.") % facts
    return _("The backlog is at %(waiting)s, as it was about %(minutes)s min ago.") % facts


def name_columns() -> list[str]:
    return [
        pgettext("idempotency", "operation"),
        pgettext("idempotency", "system"),
        pgettext("idempotency", "cause"),
        pgettext("idempotency", "keys"),
        pgettext("idempotency", "due"),
        _("to decide"),
        pgettext("idempotency", "oldest"),
        _("sweeper may resend"),
    ]


def describe_group(group: UnfinishedGroup) -> list[str]:
    """Return a text for each column."""
    return [
        group.operation or "-",
        group.system or "-",
        str(CAUSE_LABELS[group.cause]),
        format_number(group.total),
        format_number(group.due),
        format_number(group.needs_review),
        format_duration(group.oldest),
        _describe_deadline(group.resend_left),
    ]


def _describe_deadline(left: timedelta | None) -> str:
    if left is None:
        return "-"
    return _("for %s more") % format_duration(left) if left > timedelta(0) else _("no longer")
