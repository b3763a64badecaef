"""Times what a key adds to a request, also with the database 1 ms away. The contenders take turns in random order.

python -m tests.programs.bench.latency --against 5.1.0
python -m tests.programs.bench.latency --rows prices-opentelemetry prices-pghistory --peers drf-idempotency
"""

import argparse
from contextlib import ExitStack
from statistics import median

from .command import run
from .contenders import processes, served
from .contenders.processes import THIS_VERSION
from .contenders.rows import PEER, ROWS, UNPROTECTED
from .contenders.tables import format_line, format_table
from .measure import in_turns
from .proxy import Proxy
from .report import ratio
from .workers import pgbouncer_port

USUAL = (*(name for name in ROWS if name.partition("-")[0] in ("block", "replay", "prices")),)

DISTANCE = 0.001
"""The seconds that the proxy waits in each round trip."""


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.programs.bench.latency", description=__doc__)
    processes.add_arguments(parser, USUAL)
    parser.add_argument("--rounds", type=int, default=20, help="rounds in which each contender has one turn")
    run(parser, _report)


def _report(options):
    with processes.prepared(options) as contenders:
        yield from format_table("ms", contenders, measure_lines(contenders, options.rows, options.rounds))


def measure_lines(contenders, names, rounds):
    """Return a line of a table for each row. Its ratio has an interval."""
    if rounds < 2:
        raise SystemExit("--rounds must be 2 or more.")
    names, lines = [name for name in names if ROWS[name].view], {}
    for shared in processes.group(names):
        with ExitStack() as stack:
            workers = {each: _start(stack, each, shared) for each in contenders if each.select(shared)}
            for name in shared:
                series = _time(name, {each: workers[each] for each in workers if each.select([name])}, rounds)
                medians = {each: median(values) for each, values in series.items()}
                lines[name] = format_line(ROWS[name].label, contenders, medians, ROWS[name].shows_difference, digits=1)
                if PEER in series:
                    lines[name][-1] = ratio(series[THIS_VERSION], series[PEER])
    return [lines[name] for name in names]


def _start(stack, contender, names):
    route, variables = ROWS[names[0]].route, {}
    if route == "distance":
        variables["DATABASE_URL"] = stack.enter_context(Proxy(DISTANCE)).url
    if route == "pgbouncer":
        variables["BENCH_POOLER_PORT"] = str(stack.enter_context(pgbouncer_port(contender.database)))
    return stack.enter_context(contender.started(contender.select(names), **variables))


def _time(name, workers, rounds):
    """Return each contender's milliseconds in each round."""

    def take_turn(contender):
        seconds = workers[contender].call(served.time_row, name, True)
        if ROWS[name].shows_difference and contender.package != UNPROTECTED:
            # The unprotected view runs in the same process, because two equal processes can differ by some percent.
            seconds -= workers[contender].call(served.time_row, name, False)
        return seconds * 1000

    for contender, worker in workers.items():
        worker.call(served.send, name, served.WARM_UP_REQUESTS)
        take_turn(contender)
    return {each.name: values for each, values in in_turns(list(workers), rounds, take_turn).items()}


if __name__ == "__main__":
    main()
