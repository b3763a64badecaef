"""Measures what protection costs, and prints it as Markdown.

python -m tests.bench                                   # a few minutes, quiet machine wanted
python -m tests.bench --rows instructions --against main  # on any machine: what a change has cost
python -m tests.bench --rows throughput counting        # under gunicorn
python -m tests.bench --rows --sealed 1000000           # only how a claim fares beside a million sealed rows
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterator

from tests.support.releases import FORMATS

from . import callgrind
from .command import run

USUAL = ("warm", "cold", "large", "instructions", "memory", "calls")
ROWS = (*USUAL, "throughput", "counting")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rows", nargs="*", choices=ROWS, default=USUAL, help=f"default: {' '.join(USUAL)}")
    parser.add_argument("--against", default=FORMATS[2][:8], metavar="COMMIT", help="default: %(default)s")
    parser.add_argument("--rounds", type=int, default=20, help="rounds in which each variant has one turn")
    parser.add_argument("--clients", type=int, default=4, help="clients at once where throughput is measured")
    parser.add_argument("--sealed", type=int, default=0, help="sealed rows for the measurement of claims; 0: none")
    run(parser, _report)


def _report(options: argparse.Namespace) -> Iterator[str]:
    from . import counting, growth, workers
    from .comparison import Comparison
    from .peers import INSTALLED

    if options.rounds < 2:
        raise SystemExit("--rounds must be 2 or more.")
    if "instructions" in options.rows and not callgrind.is_installed():
        raise SystemExit("Counting instructions needs valgrind and a C compiler. Install them, or choose other --rows.")
    if options.sealed:
        with growth.filled(options.sealed):
            yield from growth.sentences(options.sealed, *growth.measure(options.rounds))
        yield ""
    if INSTALLED:
        yield f"Beside {', '.join(f'{name} {number}' for name, number in INSTALLED.items())}:"
        yield ""
    with workers.today_and(options.against) as (today, other):
        comparison = Comparison(today, other, options.against, options.rounds)
        for row in USUAL:
            if row in options.rows:
                began = time.monotonic()
                getattr(comparison, row)()
                print(f"Measured {row} in {time.monotonic() - began:.0f} s.", file=sys.stderr)
        if "throughput" in options.rows:
            comparison.throughput(options.clients)
    yield from comparison.tables()
    if "counting" in options.rows:
        yield from counting.sentences(counting.measure(options.rounds * 20))


if __name__ == "__main__":
    main()
