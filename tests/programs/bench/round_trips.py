"""Counts the round trips to PostgreSQL that a key adds, also under tools that watch or change each statement.

python -m tests.programs.bench.round_trips --against 5.1.0
"""

import argparse
from functools import partial
from statistics import median

from .command import run
from .contenders import processes, served
from .contenders.rows import ROWS
from .contenders.tables import format_lines, format_table
from .proxy import Proxy

USUAL = (
    "block",
    "block-cold",
    "order",
    "get",
    "replay",
    *(name for name in ROWS if name.startswith(("many", "prices"))),
)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.programs.bench.round_trips", description=__doc__)
    processes.add_arguments(parser, USUAL)
    run(parser, _report, durable=False)


def _report(options):
    with processes.prepared(options) as contenders:
        yield from format_table("round trips", contenders, format_lines(contenders, measure(contenders, options.rows)))


def measure(contenders, names):
    """Return round trips by row and contender."""
    return processes.measure_each(contenders, [name for name in names if ROWS[name].view], _count)


def _count(contender, names):
    counts = {}
    with Proxy() as proxy, contender.started(names, DATABASE_URL=proxy.url) as worker:
        for name in names:
            worker.call(served.send, name, 10)
            counts[name] = median(proxy.count(partial(worker.call, served.send, name)) for _ in range(5))
    return counts


if __name__ == "__main__":
    main()
