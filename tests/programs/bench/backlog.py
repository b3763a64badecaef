"""What a swept key and answer_call cost beside a large backlog.

It also runs on MySQL and MariaDB, if DATABASE_URL names one.

An outage of a card processor leaves a backlog of unfinished payments, which a sweep finishes later. This benchmark asks
whether each payment takes longer in a large backlog. One database has 1,000 payments whose call has timed out, and
another has 240,000. One process works on each database, and the two processes take turns. The card processor answers at
once. In the tables, a "key" stands for the record of one payment.

- *The start of a sweep* is the only part that reads all unfinished records, so only its time grows with the backlog.
- *A swept key* is the time to finish one payment. The other payments in the backlog are either postponed to a later
  attempt (*paused*), or *due*, which means that the sweep may take them too.
- ``answer_call`` passes an answer from outside, such as a webhook's, to the payment that waits for it, which it finds
  by its derived key. With an *unknown key*, no payment matches.

The benchmark leaves out one case on MariaDB. Right after thousands of paused records were deleted, MariaDB still counts
them when it plans a query. A sweep that looks for a few paused records of one system may then read the index entries of
all that system's paused records, including those that need review. The sweep finds the same records, but more slowly.
"""

import argparse
import sys
from statistics import median

from django.db import connection

from tests.support.repository.releases import ROOT

from . import database
from .command import run
from .measure import in_turns
from .report import ratio, table
from .workers import started

SMALL = 1000


def compare(name, workers, rounds, turn):
    """Return a row with the milliseconds of two workers, and the ratio of the second to the first."""
    for each in workers:
        turn(each)  # This warms up connections, plans and caches.
    first, second = in_turns(workers, rounds, turn).values()
    print(f"Measured {name}: {ratio(second, first)}", file=sys.stderr)
    return name, f"{median(first) * 1000:.2f}", f"{median(second) * 1000:.2f}", ratio(second, first)


def compare_backlogs(options):
    from . import backlog_probes as probes

    name = connection.settings_dict["NAME"]
    with database.created(f"{name}_large"), started(ROOT, name) as small, started(ROOT, f"{name}_large") as large:

        def measure(title, probe, rounds=options.rounds):
            return compare(title, (small, large), rounds, lambda each: each.call(probe))

        large.call(database.make_tables)
        small.call(probes.fill, SMALL)
        large.call(probes.fill, options.keys)
        yield measure("the start of a sweep", probes.time_start, rounds=1)
        yield measure("a swept key, the others are paused", probes.time_swept_key)
        yield measure("`answer_call`, known key", probes.time_known_answer)
        yield measure("`answer_call`, unknown key", probes.time_unknown_answer)
        small.call(probes.make_all_due)
        large.call(probes.make_all_due)
        yield measure("a swept key, all are due", probes.time_swept_key)


def report(options):
    head = ("beside unfinished keys", f"{SMALL:,}, ms", f"{options.keys:,}, ms", "ratio")
    yield from table(head, compare_backlogs(options))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        prog="python -m tests.programs.bench.backlog", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--keys", type=int, default=240_000, help="unfinished keys in the large backlog")
    parser.add_argument("--rounds", type=int, default=40, help="rounds in which each variant has one turn")
    run(parser, report)
