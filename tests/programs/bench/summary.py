"""What a key costs, in one table: the chief rows of ``latency``, ``round_trips``, ``instructions`` and ``start``.

python -m tests.programs.bench.summary --against 5.1.0    # about 15 minutes; the first section needs a quiet machine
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


HEADINGS = {
    "latency": "milliseconds",
    "round_trips": "round trips to PostgreSQL",
    "instructions": "thousand instructions",
    "start": "million instructions at a start",
}


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.programs.bench.summary", description=__doc__)
    processes.add_arguments(parser)
    parser.add_argument("--sections", nargs="+", choices=HEADINGS, default=[*HEADINGS], help="default: all")
    parser.add_argument("--rounds", type=int, default=20, help="rounds in which each contender has one timed turn")
    run(parser, _report)


def _report(options):
    if options.write and set(options.sections) != set(HEADINGS):
        raise SystemExit("The manual shows all sections. Leave out --sections or --write.")
    lines = []
    with processes.prepared(options) as contenders:
        for section in options.sections:
            lines.append([f"**{HEADINGS[section]}**", *[""] * (len(contenders) + 1)])
            lines += _measure(section, contenders, options.rounds)
    yield from format_table("", contenders, lines)


def _measure(section, contenders, rounds):
    if section == "latency":
        return latency.measure_lines(contenders, TIMED, rounds)
    if section == "round_trips":
        return format_lines(contenders, round_trips.measure(contenders, ROUND_TRIPS))
    if section == "instructions":
        return format_lines(contenders, instructions.measure(contenders, INSTRUCTIONS)[instructions.TOTAL])
    return start.measure_lines(contenders, STARTS)


if __name__ == "__main__":
    main()
