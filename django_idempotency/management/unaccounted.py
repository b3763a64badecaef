"""``reconcile --against``: list what another system has done, and nothing here accounts for."""

from __future__ import annotations

import sys
from argparse import ArgumentParser
from pathlib import Path
from typing import Any

from django.apps import apps
from django.core.exceptions import FieldDoesNotExist
from django.core.management.base import CommandError
from django.db import router
from django.db.models import Field

from ..core.wording import visible
from ..monitoring import accounting
from . import reports
from .reports import Options, Output


def add_arguments(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--against",
        metavar="FILE",
        help="instead, list all derived keys or references in this file (one a line; - for standard input) that "
        "nothing accounts for",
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
    left = dict.fromkeys(_read(options["against"]), "unknown")
    total, searched = len(left), set()

    def strike_off(report: reports.DatabaseReport) -> None:
        for field in fields:
            if router.allow_migrate_model(report.database, field.model):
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
    lines = [f"{total - len(left)} of {total} accounted for", *(f"  {visible(each)}: {left[each]}" for each in left)]
    output.print_reports(compared, lines, listed=total, unaccounted=left)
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


def _read(path: str) -> list[str]:
    advice = "Pass a file in UTF-8, with one key or reference a line."
    try:
        text = sys.stdin.read() if path == "-" else Path(path).read_text(encoding="utf-8")
    except (OSError, UnicodeError) as error:
        raise CommandError(f"--against {path}: {error}. {advice}") from error
    listed = [line.strip() for line in text.removeprefix("\ufeff").split("\n") if line.strip()]
    if not listed or "\0" in text:  # An export that has failed must not pass for a clean result.
        raise CommandError(f"--against {path} is empty, or not text. {advice}")
    return listed
