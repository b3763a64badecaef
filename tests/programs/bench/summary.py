"""What a key costs, in one table: the chief rows of ``latency``, ``round_trips``, ``instructions`` and ``start``.

python -m tests.programs.bench.summary --against 5.0.0    # about ten minutes, of which the last three must be quiet
"""

import argparse

from . import instructions, latency, round_trips, start
from .command import run
from .contenders import processes
from .contenders.rows import ROWS
from .contenders.tables import format_lines, format_table

TIMED = [name for name in latency.USUAL if name != "replay-decorator"]
ROUND_TRIPS = ["replay", *(name for name in ROWS if name.startswith("many"))]
INSTRUCTIONS = ["writes", "cold", "order", "get", "replay", "replay-decorator"]
STARTS = ["setup", "check"]


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.programs.bench.summary", description=__doc__)
    processes.add_arguments(parser)
    parser.add_argument("--rounds", type=int, default=20, help="rounds in which each contender has one timed turn")
    run(parser, _report)


def _report(options):
    with processes.prepared(options) as contenders:
        counts = instructions.measure(contenders, INSTRUCTIONS)[instructions.TOTAL]
        sections = {
            "round trips to PostgreSQL": [*format_lines(contenders, round_trips.measure(contenders, ROUND_TRIPS))],
            "thousand instructions, with PostgreSQL's": [*format_lines(contenders, counts)],
            "million instructions at a start": start.measure_lines(contenders, STARTS),
        }
        sections = {"milliseconds": latency.measure_lines(contenders, TIMED, options.rounds), **sections}
    lines = []
    for unit, section in sections.items():
        lines += [[f"**{unit}**", *[""] * (len(contenders) + 1)], *section]
    yield from format_table("", contenders, lines)


if __name__ == "__main__":
    main()
