"""Find the column of an export that has the keys or references.

A row that is skipped by mistake could hide a charge. So a row counts as data unless it clearly is something else.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from dataclasses import dataclass
from itertools import islice, takewhile

from ..core.wording import visible
from .export_files import SEPARATORS, Table, UnreadableExport, split_cells, split_lines

_TOP_ROWS = 20
"""The header must be among this many rows."""

_SAMPLED_ROWS = 200
"""Looking up every cell of a wide export would take many times as long as the comparison itself."""

_USUAL_HEADING = re.compile(
    r"((charge|derived|external|id|idempotency|intent|key|merchant|metadata|order|payment|payout|processor|psp|ref"
    r"|reference|refund|request|transaction|transfer|uuid)s?)+"
)
_TOTAL = re.compile(r"(grand )?totals?:?|sum:?", re.IGNORECASE)


@dataclass(frozen=True)
class Column:
    number: int
    values: dict[int, str]
    """By line. A row without a value has an empty text."""
    skipped_lines: list[int]


def read_column(
    text: str, *, wanted: str | None, recognize: Callable[[set[str]], set[str]], field_names: Collection[str]
) -> Column:
    """Return the values of one column, without titles, headers and a final total.

    :param wanted: the heading or the number of the column, if the user has given one.
    :param recognize: returns those of the texts that are certainly keys or references.
    """
    if not text.strip():  # An export that has failed must not pass for a clean result.
        raise UnreadableExport("is empty. Export it again.")
    table, known = _choose_table(text, wanted, recognize)
    index = _find_wanted_column(table, wanted) if wanted else _find_known_column(table, known)
    names = [wanted] if wanted and not wanted.isdecimal() else field_names
    rows = dict(table)
    if header := _find_header(table, index, known, names):
        rows = {line: row for line, row in table.items() if line > header and row != table[header]}
        if rows and _is_total(rows[max(rows)], index):
            rows.popitem()
    if not rows:
        raise UnreadableExport("is empty below its header. Export it again.")
    return Column(index + 1, {line: _cell(row, index) for line, row in rows.items()}, sorted(table.keys() - rows))


def _choose_table(text: str, wanted: str | None, recognize: Callable[[set[str]], set[str]]) -> tuple[Table, set[str]]:
    """Return the way of splitting the text that reveals the most keys or references, and those that it reveals."""
    lines = split_lines(text)
    tables, errors = [lines], {}
    for separator in SEPARATORS:
        try:
            if (separator in text or separator == ",") and (table := split_cells(text, separator)):
                tables.append(table)
        except UnreadableExport as error:
            errors[separator] = error
    known = recognize({cell for table in tables for row in _sample(table) for cell in row if cell})

    def count_known(table: Table) -> int:
        return sum(not known.isdisjoint(row) for row in table.values())

    if count_known(lines) and not wanted:  # This is a plain list, whose references may contain separators.
        return max((table for table in tables if _width(table) == 1), key=count_known), known
    best = max(
        [*tables[1:], lines],
        key=lambda table: (count_known(table), sum(len(row) > 1 for row in table.values())),
    )
    if errors and not count_known(best) and _width(best) == 1:
        raise errors[max(errors, key=text.count)]
    return best, known


def _sample(table: Table) -> list[list[str]]:
    rows = list(table.values())
    return rows[:_TOP_ROWS] + rows[_TOP_ROWS :: len(rows) // _SAMPLED_ROWS + 1]


def _find_wanted_column(table: Table, wanted: str) -> int:
    if wanted.isdecimal():
        if 1 <= int(wanted) <= _width(table):
            return int(wanted) - 1
    else:
        for row in sorted(islice(table.values(), _TOP_ROWS), key=_count_filled, reverse=True):
            found = [index for index, cell in enumerate(row) if cell and _simplify(cell) == _simplify(wanted)]
            if len(found) > 1:
                raise _ask_for_column(f"has several columns named {wanted!r}", table, found)
            if found:
                return found[0]
    raise _ask_for_column(f"has no column {wanted!r}", table)


def _find_known_column(table: Table, known: set[str]) -> int:
    if _width(table) == 1:
        return 0
    matches = {(index, cell) for row in table.values() for index, cell in enumerate(row) if cell in known}
    found = sorted({index for index, _ in matches})
    if not found and len(table) == 1:
        raise _ask_for_column("has only one row. If that is a header, the export is empty", table)
    if not found:
        raise _ask_for_column("has several columns, and no derived key or known reference was found in them", table)
    if len(found) > 1:
        raise _ask_for_column("has keys or references in several columns", table, found)
    if all(cell.isdecimal() for _, cell in matches):
        raise _ask_for_column("matches only by numbers, which could also be amounts", table)
    return found[0]


def _ask_for_column(cause: str, table: Table, indexes: Collection[int] = ()) -> UnreadableExport:
    row = max(islice(table.values(), _TOP_ROWS), key=_count_filled)
    choices = ", ".join(f"{index + 1} ({visible(_cell(row, index)[:40])})" for index in indexes or range(len(row)))
    return UnreadableExport(f"{cause}. Pass --column with the heading or the number of one of these: {choices}.")


def _find_header(table: Table, index: int, known: set[str], names: Collection[str]) -> int | None:
    """Return the line of the header. It is above the first known value, but so may be the row of a lost charge."""
    top = list(takewhile(lambda line: _cell(table[line], index) not in known, islice(table, _TOP_ROWS)))
    if not top:
        return None
    named = [line for line in top if _is_heading(_cell(table[line], index), names)]
    line = max(named or top, key=lambda line: _count_filled(table[line]))  # A title has fewer cells.
    if named:
        return line
    # In any language, a header has words where the rows below it have amounts or dates.
    words = [place for place, cell in enumerate(table[line]) if cell and not re.search(r"\d", cell)]
    below = [row for row in table.values() if _cell(row, index) in known]
    is_above_numbers = any(
        all(re.match(r"\W*\d", _cell(row, place)) for row in below) for place in words if place != index
    )
    return line if below and index in words and is_above_numbers else None


def _is_heading(cell: str, names: Collection[str]) -> bool:
    return bool(cell) and (_simplify(cell) in map(_simplify, names) or bool(_USUAL_HEADING.fullmatch(_simplify(cell))))


def _is_total(row: list[str], index: int) -> bool:
    return bool(_TOTAL.fullmatch(row[0])) and (index == 0 or not _cell(row, index))


def _simplify(heading: str) -> str:
    return re.sub(r"[\W_]", "", heading).casefold()


def _cell(row: list[str], index: int) -> str:
    return row[index] if index < len(row) else ""


def _count_filled(row: list[str]) -> int:
    return sum(map(bool, row))


def _width(table: Table) -> int:
    return max(map(len, table.values()))
