"""Counts the instructions that a key adds in the Python process, which gives the same figures on a busy machine.

python -m tests.programs.bench.instructions                                       # each row, beside the peers
python -m tests.programs.bench.instructions --against 4.0.0 main                  # also beside releases or commits
python -m tests.programs.bench.instructions --rows replay --peers drf-idempotency # only some of them
python -m tests.programs.bench.instructions --rows blocks reads --peers           # without a peer

Each contender has a process of its own under callgrind, because a virtual machine seldom has the processor's counters.
"""

import argparse
from pathlib import Path
from tempfile import TemporaryDirectory

from django.db import connection

from tests.support.repository.releases import ROOT

from .. import callgrind, workers
from ..command import run
from ..peers import INSTALLED
from ..report import table
from .counted import count_rows
from .rows import OURS, ROWS, UNPROTECTED


def main():
    parser = argparse.ArgumentParser(
        prog="python -m tests.programs.bench.instructions",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS, help="default: all")
    parser.add_argument("--peers", nargs="*", choices=INSTALLED, default=INSTALLED, help="default: all installed")
    parser.add_argument("--against", nargs="+", metavar="COMMIT", default=(), help="also count releases or commits")
    parser.add_argument("--requests", type=int, default=7, help="counted requests of a row, whose median is shown")
    run(parser, _report, durable=False)


def _report(options):
    if not callgrind.is_installed():
        raise SystemExit("Counting instructions needs valgrind and a C compiler.")
    if options.requests < 1:
        raise SystemExit("--requests must be 1 or more.")
    today = (ROOT, connection.settings_dict["NAME"])
    columns = {UNPROTECTED: _count(UNPROTECTED, *today, options), "this version": _count(OURS, *today, options)}
    for commit in options.against:
        with workers.checked_out(commit) as (root, database):
            columns[commit] = _count(OURS, root, database, options)
    for peer in options.peers:
        columns[f"{peer} {INSTALLED[peer]}"] = _count(peer, *today, options)
    rows = [ROWS[name] for name in options.rows]
    lines = [[row.label, *(_format(row, name, columns) for name in columns)] for row in rows]
    yield from table(["thousand instructions", *columns], lines)


def _count(package, root, database, options):
    rows = [ROWS[name] for name in options.rows if ROWS[name].applies_to(package)]
    if not rows:
        return {}
    variables = {"DJANGO_SETTINGS_MODULE": f"{__package__}.settings", "BENCH_PACKAGE": package}
    with (
        TemporaryDirectory() as folder,
        workers.started(root, database, callgrind.command(Path(folder)), **variables) as worker,
    ):
        return worker.call(count_rows, rows, Path(folder), options.requests)


def _format(row, name, columns):
    if row not in columns[name]:
        return ""
    if name == UNPROTECTED or not row.is_fresh_request:
        return f"{columns[name][row] / 1000:,.0f}"
    return f"{(columns[name][row] - columns[UNPROTECTED][row]) / 1000:+,.0f}"


if __name__ == "__main__":
    main()
