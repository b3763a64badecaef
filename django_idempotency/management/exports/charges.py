"""Collect the charges of an export by their key or reference. Nothing else of a row stays in memory."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import IO

from ...monitoring.accounting import lower_uuid
from .columns import STRIPE_HEADING, Layout, find_headings, get_cell, is_balance_report
from .files import Rows, UnreadableExport, read_rows

_TOTAL = re.compile(r"(grand )?totals?:?|sum:?", re.IGNORECASE)

_FAILED = frozenset({"failed"})
"""Every other status counts as a charge, so that an unknown one cannot hide a double charge."""

_FAILED_AT_STRIPE = _FAILED | {
    "blocked",
    "canceled",
    "incomplete",
    "requires_action",
    "requires_confirmation",
    "requires_payment_method",
}
"""At another processor, a canceled payment may have been charged first."""

_SESSION_HEADING = "Checkout Session ID"

_DEFAULT_HEADINGS = ("id", "Created date (UTC)", "Amount Refunded")
"""Together they identify Stripe's default export of payments, which has neither keys nor sessions."""

_ORIGIN_HEADINGS = (STRIPE_HEADING, _SESSION_HEADING, "Invoice ID")
"""The columns of Stripe's export that say what has made a payment: an operation, Checkout or a subscription."""


@dataclass
class Charges:
    """Each value has the spelling of its first row."""

    column: int
    from_balance_report: bool
    values: list[str] = field(default_factory=list)
    failed: set[str] = field(default_factory=set)
    """The values that have only failed rows."""
    refunded: set[str] = field(default_factory=set)
    repeated: dict[str, list[int]] = field(default_factory=dict)
    """The lines of the values that were charged more than once."""
    lines_without_value: list[int] = field(default_factory=list)
    skipped_lines: list[int] = field(default_factory=list)
    failed_rows: int = 0
    rows_of_other_origin: int = 0


def read_charges(file: IO[str], layout: Layout) -> Charges:
    charges = Charges(column=layout.index + 1, from_balance_report=is_balance_report(layout.header))
    statuses = _Statuses(layout)
    origin_columns = _find_origin_columns(layout)
    spellings: dict[str, str] = {}
    first_lines: dict[str, int] = {}
    for line, row in _read_data(file, layout, charges.skipped_lines):
        value = get_cell(row, layout.index)
        if value:
            value = spellings.setdefault(lower_uuid(value), value)
        if statuses.has_failed(row):
            charges.failed_rows += 1
        elif not value and any(get_cell(row, index) for index in origin_columns):
            charges.rows_of_other_origin += 1
        elif not value:
            charges.lines_without_value.append(line)
        elif value in first_lines:
            charges.repeated.setdefault(value, [first_lines[value]]).append(line)
        else:
            first_lines[value] = line
            if statuses.read(row) == "refunded":
                charges.refunded.add(value)
    if not (spellings or charges.lines_without_value or charges.failed_rows or charges.rows_of_other_origin):
        raise UnreadableExport("is empty below its header. Export it again.")
    charges.values = list(spellings.values())
    charges.failed = {value for value in charges.values if value not in first_lines}
    return charges


def _is_from_stripe(header: list[str]) -> bool:
    if all(find_headings(header, heading) for heading in _DEFAULT_HEADINGS):
        return True
    return bool(find_headings(header, STRIPE_HEADING) or find_headings(header, _SESSION_HEADING))


def _find_origin_columns(layout: Layout) -> list[int]:
    """Return Stripe's columns for the origin of a payment, if one of them is compared."""
    indexes = []
    for heading in _ORIGIN_HEADINGS:
        indexes += find_headings(layout.header, heading)
    if _is_from_stripe(layout.header) and layout.index in indexes:
        return indexes
    return []


class _Statuses:
    """Reads the column "Status", if the header has exactly one."""

    def __init__(self, layout: Layout) -> None:
        header = layout.header
        self._indexes = find_headings(header, "status")
        self._width = len(header)
        self._failed = _FAILED
        if _is_from_stripe(header):
            self._failed = _FAILED_AT_STRIPE
        if layout.index in find_headings(header, _SESSION_HEADING):  # A shop books a session only for money it keeps.
            self._failed |= {"pending", "processing", "refunded"}

    def has_failed(self, row: list[str]) -> bool:
        return self.read(row) in self._failed

    def read(self, row: list[str]) -> str | None:
        if len(self._indexes) != 1:
            return None
        if any(row[self._width :]):  # A separator without quotes has moved the cells.
            return None
        return get_cell(row, self._indexes[0]).casefold()


def _read_data(file: IO[str], layout: Layout, skipped_lines: list[int]) -> Rows:
    """Yield the rows without titles, headers and a final total, and add the lines of those to ``skipped_lines``."""
    last = None
    for line, row in read_rows(file, layout.separator):
        if line <= layout.header_line or row == layout.header:
            skipped_lines.append(line)
            continue
        if last:
            yield last
        last = line, row
    if not last:
        return
    line, row = last
    if layout.header and _is_total(row, layout.index):
        skipped_lines.append(line)
        skipped_lines.sort()
    else:
        yield last


def _is_total(row: list[str], index: int) -> bool:
    return bool(_TOTAL.fullmatch(row[0])) and (index == 0 or not get_cell(row, index))
