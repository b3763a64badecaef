"""Counts the instructions that a key adds in Python and in PostgreSQL, which gives the same figures on a busy machine.

python -m tests.programs.bench.instructions                                       # the usual rows, beside the peers
python -m tests.programs.bench.instructions --against 5.1.0 main                  # also beside releases or commits
python -m tests.programs.bench.instructions --rows replay --peers drf-idempotency # only some of them
python -m tests.programs.bench.instructions --rows blocks reads --peers           # without a peer

The processes run under callgrind, because a virtual machine seldom has the processor's counters. It does not see the
kernel's work, such as sending a message or forking a server process.
"""

import argparse
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from . import callgrind
from .command import run
from .contenders import processes, served
from .contenders.rows import ROWS
from .contenders.tables import format_lines, format_table
from .counted_server import counted_server

USUAL = ("writes", "cold", "login", "blocks", "reads", "order", "get", "replay", "replay-decorator", "protect")
TOTAL = "Python and PostgreSQL"

REQUESTS = 3

SERVER_WARM_UP_REQUESTS = 6
"""PostgreSQL plans a statement of a function five times before it keeps a plan."""


def main():
    parser = argparse.ArgumentParser(
        prog="python -m tests.programs.bench.instructions",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    processes.add_arguments(parser, USUAL)
    parser.add_argument("--requests", type=int, default=REQUESTS, help="counted requests of a row; the least is shown")
    run(parser, _report, durable=False)


def _report(options):
    if options.requests < 1:
        raise SystemExit("--requests must be 1 or more.")
    with processes.prepared(options) as contenders:
        for place, figures in measure(contenders, options.rows, options.requests).items():
            yield from format_table(f"thousand instructions in {place}", contenders, format_lines(contenders, figures))
            yield ""


def measure(contenders, names, requests=REQUESTS):
    """Return thousands of instructions, by where they run, by row and by contender."""
    if not callgrind.is_installed():
        raise SystemExit("Counting instructions needs valgrind and a C compiler.")
    with counted_server() as server:
        in_server = processes.measure_each(contenders, names, partial(_count_in_server, server, requests))
    in_python = processes.measure_each(contenders, names, partial(_count_in_python, requests))
    total = {name: {each: in_python[name][each] + in_server[name][each] for each in in_python[name]} for name in names}
    return {TOTAL: total, "Python": in_python, "PostgreSQL": in_server}


def _count_in_python(requests, contender, names):
    with TemporaryDirectory() as folder, contender.started(names, callgrind.command(Path(folder))) as worker:
        counts = worker.call(served.count_instructions, names, Path(folder), requests)
    return {name: count / 1000 for name, count in counts.items()}


def _count_in_server(server, requests, contender, names):
    counts = dict.fromkeys(names, 0)
    with contender.started(names, DATABASE_URL=server.url) as worker:
        for name in names:
            if ROWS[name].view:
                worker.call(served.send, name, SERVER_WARM_UP_REQUESTS)
                send = partial(worker.call, served.send, name)
                counts[name] = min(server.count(send) for _ in range(requests)) / 1000
    return counts


if __name__ == "__main__":
    main()
