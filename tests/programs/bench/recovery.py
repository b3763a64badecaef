"""How fast sweepers finish a backlog of payments, whether one bank holds up another, and how much memory it takes.

This benchmark measures how fast sweepers finish a backlog after an outage. The backlog consists of copies of one
payment whose call got no answer. Each payment needs one HTTP call to a bank that takes 300 ms, and one booking in the
database. The time runs from the first call to the last booking. Calls time out after 2 seconds, Celery uses Redis, and
no new payments arrive meanwhile.

- The first table has the payments that are finished each second, by one sweeper alone and by all sweepers together. One
  sweeper alone is measured on 15 payments.
- The second table asks whether errors slow the sweepers down. The bank takes one second for each call, and the table
  has the average number of calls in progress, without errors and with 20% errors.
- The third table asks whether a sweeper needs more memory for a larger backlog.
"""

import argparse
import re
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

from tests.programs.outage.shop import open_shop
from tests.support.timing.waiting import eventually

from .command import run
from .database import direct_url
from .report import table

BANK_SECONDS = 0.3
CALL_SECONDS = 2
SWEEP = "django idempotency sweep --forever"


def make_samples(shop):
    """Keep the record of one real payment at each bank that got no answer."""
    shop.banks.troubled.hangs = shop.banks.healthy.hangs = True
    shop.take_payments(["troubled-0", "healthy-0"])
    shop.banks.healthy.hangs = False
    shop.database.execute("CREATE TEMPORARY TABLE sample AS SELECT * FROM idempotency_key")


def copy_sample(shop, bank, number, *, stale_for):
    columns = {column.name: column.name for column in shop.database.execute("TABLE sample").description}
    columns["id"] = "gen_random_uuid()"
    columns["lease_expires_at"] = f"clock_timestamp() - interval '{stale_for}'"
    columns["sweep_after"] = "NULL"
    shop.database.execute(
        f"INSERT INTO idempotency_key SELECT {', '.join(columns.values())} "
        "FROM sample, generate_series(1, %s::integer) WHERE key = %s",
        [number, f"{bank}-0"],
    )


@contextmanager
def backlog(shop, healthy, troubled=0):
    shop.database.execute("TRUNCATE idempotency_key, shop_effect")
    copy_sample(shop, "troubled", troubled, stale_for="2 minutes")
    copy_sample(shop, "healthy", healthy, stale_for="1 minute")
    shop.database.execute("ANALYZE idempotency_key")
    shop.banks.troubled.calls.clear()
    shop.banks.healthy.calls.clear()
    try:
        yield
    finally:
        for name in list(shop.processes.running):
            shop.processes.kill(name)


def time_bookings(shop, number):
    """Return the seconds from the first call to the last booking. They include the time that a sweep takes to widen."""
    eventually(lambda: shop.count("booking") >= number, f"{number} payments are booked", within=300, pause=0.1)
    calls = shop.banks.troubled.calls + shop.banks.healthy.calls
    return time.monotonic() - min(call.at for call in calls)


def start_threads(shop, threads):
    shop.start("sweeper", f"{SWEEP} --concurrency={threads}")


def start_celery(shop, workers, processes):
    shop.start_redis()
    shop.schedule_sweeps(every=5, sweep_concurrency=workers * processes)
    for number in range(workers):
        shop.start_worker(f"worker{number}", processes=processes)
    shop.start_beat()


def measure_threads(shop, threads, payments):
    with backlog(shop, payments):
        start_threads(shop, threads)
        return payments / time_bookings(shop, payments)


def measure_celery(shop, workers, processes, payments):
    with backlog(shop, payments):
        start_celery(shop, workers, processes)
        return payments / time_bookings(shop, payments)


def measure_width(shop, start, payments, error_rate):
    """Return how many calls are open on average, until the bank has got as many as there are payments."""
    bank = shop.banks.healthy
    bank.seconds, bank.error_rate = 1.0, error_rate
    with backlog(shop, payments):
        start()
        eventually(lambda: len(bank.calls) >= payments, "the bank is called", within=600, pause=0.1)
    bank.error_rate = 0.0
    seconds = bank.calls[payments - 1].at + bank.seconds - bank.calls[0].at
    return payments * bank.seconds / seconds


def report_errors(shop):
    rows = []
    for name, start, payments in (
        ("32 threads", lambda: start_threads(shop, 32), 700),
        ("8 Celery processes on two workers", lambda: start_celery(shop, 2, 4), 300),
    ):
        steady, flaky = (measure_width(shop, start, payments, rate) for rate in (0.0, 0.2))
        rows.append((name, f"{payments:,}", f"{steady:.1f}", f"{flaky:.1f}", f"{flaky / steady:.2f}"))
    return table(("open calls of one second", "backlog", "no errors", "20% with status 500", "ratio"), rows)


def compare(name, payments, rate, alone):
    return name, f"{payments:,}", f"{alone:.1f}", f"{rate:.1f}", f"{rate / alone:.1f}"


def report_speed(shop):
    shop.banks.healthy.seconds = BANK_SECONDS
    rows = [
        compare("32 threads", 1500, measure_threads(shop, 32, 1500), measure_threads(shop, 1, 15)),
        compare(
            "8 Celery processes on two workers", 500, measure_celery(shop, 2, 4, 500), measure_celery(shop, 1, 1, 15)
        ),
    ]
    return table(("sweepers", "backlog", "one alone, per s", "all, per s", "ratio"), rows)


def report_fairness(shop):
    shop.banks.healthy.seconds = BANK_SECONDS
    with backlog(shop, healthy=5, troubled=100):
        shop.start("sweeper", SWEEP)
        seconds = time_bookings(shop, 5)
    return [
        f"Behind 100 payments at a bank that hangs, one sweeper finishes 5 at a healthy bank in {seconds:.1f} seconds.",
        f"That is {seconds / CALL_SECONDS:.1f} time-outs.",
    ]


def report_memory(shop):
    shop.banks.healthy.seconds = 0
    rows = []
    for payments, finished in ((200, 200), (100_000, 2000)):
        with backlog(shop, payments):
            shop.start("sweeper", f"{SWEEP} --concurrency=4")
            seconds = time_bookings(shop, finished)
            status = Path(f"/proc/{shop.processes.running['sweeper'].pid}/status").read_text()
        peak_kib = int(re.search(r"VmHWM:\s+(\d+)", status)[1])
        rows.append((f"{payments:,}", f"{finished:,}", f"{finished / seconds:.0f}", f"{peak_kib / 1024:.1f}"))
    return table(("backlog, with 4 threads and a bank that answers at once", "finished", "per s", "peak MiB"), rows)


ROWS = {"speed": report_speed, "errors": report_errors, "fairness": report_fairness, "memory": report_memory}


def report(options):
    with (
        tempfile.TemporaryDirectory(prefix="idempotency-recovery-", dir="/tmp") as folder,
        open_shop(Path(folder), direct_url(), call_seconds=CALL_SECONDS, receipts=False) as shop,
    ):
        make_samples(shop)
        for name in options.rows:
            yield from ROWS[name](shop)
            yield ""


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        prog="python -m tests.programs.bench.recovery", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS), help="only these measurements")
    run(parser, report)
