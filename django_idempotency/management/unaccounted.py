"""``reconcile --against``: list what another system has done, and nothing here accounts for."""

from __future__ import annotations

from argparse import ArgumentParser
from collections.abc import Collection
from typing import Any

from django.apps import apps
from django.core.exceptions import FieldDoesNotExist
from django.core.management.base import CommandError
from django.db import router
from django.db.models import Field

from ..core.wording import visible
from ..monitoring import accounting
from . import reports
from .export_columns import Column, read_column
from .export_files import UnreadableExport, read_text
from .reports import Options, Output


def add_arguments(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--against",
        metavar="FILE",
        help="instead, list all derived keys or references in this file (CSV, or one a line; - for standard input) "
        "that nothing accounts for, or that it lists more than once",
    )
    parser.add_argument(
        "--column", metavar="NAME", help="the heading of their column, or its number from 1 (default: found by content)"
    )
    parser.add_argument("--step", action="append", metavar="NAME", help="the step of those keys; may be repeated")
    parser.add_argument(
        "--field", action="append", metavar="APP.MODEL.FIELD", help="where those references are kept; may be repeated"
    )


def run(output: Output, options: Options) -> None:
    """:raises CommandError: the arguments do not fit, a database failed, or something is not accounted for."""
    steps, fields = options["step"] or [], [_field(label) for label in options["field"] or []]
    if not (options["against"] and (steps or fields)):
        raise CommandError("Pass --against FILE with --step NAME for derived keys, or with --field for references.")
    column = _read(options, fields)
    left = dict.fromkeys(_group_lines(column), "unknown")
    searched: set[Field[Any, Any]] = set()

    def strike_off(report: reports.DatabaseReport) -> None:
        for field in _fields_on(report.database, fields):
            searched.add(field)
            for reference in accounting.find_references(report.database, left, field):
                del left[reference]
        for key, status in accounting.find_records(report.database, left, steps):
            # A retry after lost commits leaves a record, even if it fails and books nothing.
            if status is None or status >= 400:
                left[key] = f"sealed with {status}" if status else "in flight"
            else:
                del left[key]

    compared = reports.report_each(options, reports.DatabaseReport, strike_off)
    reports.raise_errors(compared)  # Before the list, which would have all that the failed database accounts for.
    if missed := [str(field) for field in fields if field not in searched]:
        raise CommandError(f"Not compared, because they are on another database: {', '.join(missed)}.")
    _print_findings(output, compared, column, left)


def _print_findings(
    output: Output, compared: Collection[reports.DatabaseReport], column: Column, left: dict[str, str]
) -> None:
    """:raises CommandError: there are any."""
    listed = _group_lines(column)
    repeated = {value: lines for value, lines in listed.items() if len(lines) > 1}
    for value, numbers in repeated.items():
        warning = f"possible double charge, listed on {_name_lines(numbers)}"
        left[value] = f"{left[value]}; {warning}" if value in left else warning
    blank = {f"line {line}": "no key or reference" for line, value in column.values.items() if not value}
    left |= blank
    total = len(listed) + len(blank)
    lines = [f"{total - len(left)} of {total} accounted for", *(f"  {visible(each)}: {left[each]}" for each in left)]
    if column.skipped_lines:
        lines.append(f"Read column {column.number}. Skipped as header or total: {_name_lines(column.skipped_lines)}.")
    output.print_reports(
        compared,
        lines,
        listed=total,
        unaccounted=left,
        repeated=repeated,
        column=column.number,
        skipped_lines=column.skipped_lines,
    )
    if left:
        raise CommandError(f"Not accounted for: {len(left)}.", returncode=reports.NEEDS_ATTENTION)


def _field(label: str) -> Field[Any, Any]:
    model, _, name = label.rpartition(".")
    try:
        field = apps.get_model(model)._meta.get_field(name)  # noqa: SLF001 - documented
    except (LookupError, ValueError, FieldDoesNotExist):
        field = None
    if not isinstance(field, Field) or not field.concrete or field.many_to_many:
        raise CommandError(f"--field {label} names no column. Write it as in payments.CardPayment.reference.")
    return field


def _fields_on(alias: str, fields: Collection[Field[Any, Any]]) -> list[Field[Any, Any]]:
    return [field for field in fields if router.allow_migrate_model(alias, field.model)]


def _read(options: Options, fields: Collection[Field[Any, Any]]) -> Column:
    def recognize(texts: set[str]) -> set[str]:
        known = set(filter(accounting.looks_derived, texts)) if options["step"] else set()

        def look_up(report: reports.DatabaseReport) -> None:
            for field in _fields_on(report.database, fields):
                known.update(accounting.find_references(report.database, texts, field))

        reports.raise_errors(reports.report_each(options, reports.DatabaseReport, look_up))
        return known

    path, names = options["against"], [field.name for field in fields]
    try:
        return read_column(read_text(path), wanted=options.get("column"), recognize=recognize, field_names=names)
    except UnreadableExport as error:
        raise CommandError(f"--against {path} {error}") from error


def _group_lines(column: Column) -> dict[str, list[int]]:
    """Return the lines of each value, under the spelling that it has on the first of them."""
    groups: dict[str, list[int]] = {}
    for line, value in column.values.items():
        if value:
            groups.setdefault(accounting.lower_uuid(value), []).append(line)
    return {column.values[lines[0]]: lines for lines in groups.values()}


def _name_lines(lines: list[int]) -> str:
    return f"{'line' if len(lines) == 1 else 'lines'} {', '.join(map(str, lines))}"
