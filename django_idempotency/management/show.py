"""Show the record of a key, or of an id from the log or the admin.

Claims in flight are found at once. No index holds the keys of sealed records, so the command searches those chunk by
chunk: about a second for two million in the server's memory. With --scope, or by an id, it is a single look-up. It ends
with status 3 if there is no such record.
"""

from __future__ import annotations

import base64
from argparse import ArgumentParser
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from django.core.management.base import CommandError
from django.db import connections

from ..core.errors import MalformedKey
from ..core.states import State
from ..core.wording import visible
from ..models import IdempotencyKey
from ..recovery import display, finding
from ..retention import chunks
from . import reports
from .reports import Options, Output

_STEP = ("name", "kind", "done", "declined", "key", "started_at", "sends", "compensating")
"""The fields of a step that are printed. Its result may be anybody's data."""


@dataclass
class ShowReport(reports.DatabaseReport):
    records: list[Any] = field(default_factory=list)
    bodies: dict[Any, Any] = field(default_factory=dict)
    """By the id of the record, if ``--body`` asks for them."""

    def document(self) -> dict[str, Any]:
        bodies = {pk: dict([_read_body(body)]) for pk, body in self.bodies.items()}
        records = [_facts(record) | bodies.get(record.pk, {}) for record in self.records]
        return {"database": self.database, "records": records, "error": self.error}


def add_arguments(parser: ArgumentParser) -> None:
    add_key_arguments(parser)
    parser.add_argument("--body", action="store_true", help="print the stored body too, which may be anybody's data")


def add_key_arguments(parser: ArgumentParser) -> None:
    """Add the arguments that name a record. The subcommand ``release`` has them too."""
    parser.add_argument("key", metavar="KEY", help="as the client sent it, with or without its quotes; or an id")
    parser.add_argument("--scope", help="the whole scope of the key, as this command prints it")
    reports.add_arguments(parser)


def read_key(options: Options) -> str:
    """:raises CommandError: the argument is neither a key nor an id."""
    try:
        return finding.parse_typed_key(options["key"])
    except MalformedKey as error:
        raise CommandError(f"{options['key']!r} is neither a key nor an id: {error.detail}") from error


def run(output: Output, options: Options) -> None:
    """:raises CommandError: a database failed, or none has such a record."""
    key, scope = read_key(options), options["scope"]

    def find(report: ShowReport) -> None:
        alias = report.database
        report.records = find_records(output, alias, key, scope)
        if options["body"]:
            found = IdempotencyKey.objects.using(alias).filter(pk__in=[record.pk for record in report.records])
            report.bodies = dict(found.values_list("pk", "response_body"))

    found = reports.report_each(options, ShowReport, find)
    lines = (line for report in found for record in report.records for line in _describe(report, record))
    output.print_reports(found, lines)
    reports.raise_errors(found)
    if not any(report.records for report in found):
        raise CommandError("There is no such record.", returncode=reports.NEEDS_ATTENTION)


def find_records(output: Output, alias: str, key: str, scope: str | None) -> list[Any]:
    """Return the records of a key, whatever their state."""
    records = finding.find_at_once(alias, key, scope=scope)
    is_only_one = scope is not None or any(record.pk == finding.as_id(key) for record in records)
    if not is_only_one:
        for chunk in output.track(alias, chunks.split(connections[alias])):
            records += finding.find_sealed(chunk, key)
    return records


def _facts(record: Any) -> dict[str, Any]:
    return {
        "id": str(record.pk),
        "state": record.state,
        "now": display.find_state(record),
        **{name: getattr(record, name) for name in ("scope", "key", "mode", "attempts")},
        "age": record.age.total_seconds(),
        "lease_left": _seconds(record.lease_left),
        "kept_for": _seconds(record.kept_for),
        **{name: getattr(record, name) for name in ("operation", "recovery_point", "held_reason", "sweeps")},
        "steps": [{name: step.get(name) for name in _STEP} for step in record.steps or ()],
        "response_status": record.response_status,
        "response_size": record.response_size,
    }


def _seconds(duration: timedelta | None) -> float | None:
    return None if duration is None else duration.total_seconds()


def _read_body(body: Any) -> tuple[str, str | None]:
    """Return the name of the field that ``--json`` prints, and the text."""
    if body is None:
        return "body", None
    try:
        return "body", bytes(body).decode()
    except UnicodeDecodeError:
        return "body_base64", base64.b64encode(body).decode()


def _describe(report: ShowReport, record: Any) -> Iterator[str]:
    yield f"{report.database}: {record.pk} {display.find_state(record)}"
    for name, value in _fields(record):
        yield f"  {name:<13}{visible(str(value))}"
    if body := report.bodies.get(record.pk):
        _, text = _read_body(body)
        # As bytes, because a text also ends its lines at characters that JSON does not escape, such as U+0085.
        for line in (text or "").encode().splitlines():
            yield f"  | {visible(line.decode())}"  # The bar keeps a client's text from passing as a line of a record.


def _fields(record: Any) -> Iterator[tuple[str, object]]:
    for name in ("scope", "key", "mode", "attempts"):
        yield name, getattr(record, name)
    yield "age", display.format_duration(record.age)
    if record.operation is not None:
        yield "operation", record.operation
    if record.state == State.SEALED.value:
        size = "no body is kept" if record.response_size is None else f"{record.response_size} bytes as stored"
        yield "response", f"{record.response_status}, {size}"
        left = display.format_duration(abs(record.kept_for))
        yield "kept", f"for {left}" if record.kept_for > timedelta(0) else f"expired {left} ago"
        return
    yield "lease", display.describe_lease(record)
    for step in display.describe_steps(record):
        yield "step", step
    if record.held_reason is not None:
        yield "held because", record.held_reason
        yield "held since", display.format_time(record.held_at)
    yield "sweeps", record.sweeps
    yield "next sweep", display.describe_next_sweep(record)
