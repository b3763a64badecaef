"""Let one of a shop's two banks hang, and then recover with beat and two Celery workers, all on 127.0.0.1.

The bank comes back with a rate limit and errors. Workers are restarted and killed, beside an old sweeper.
Ends with status 1 if a payment is doubled, lost, stuck, declined or held up by the other bank, or if a fault does not
happen.
"""

import argparse
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from django.conf import settings

from django_idempotency.storage.contents import read_response
from example_project.demo.postgres import PostgresServer
from tests.programs.soak.processes import PATH
from tests.programs.soak.shop import SECRET_KEY
from tests.programs.soak.shop.traps import IN_VIEWS

from .shop import GIVE_UP_SECONDS, PROGRAMS, open_shop
from .verdict import judge

FEWEST_PAYMENTS = 200  # Fewer could be finished before each fault has happened.
PAYMENTS_BETWEEN_KILLS = 2000
FIRST_RATE_LIMIT = 5  # Even a busy machine exceeds it.
RATE_LIMIT = 100
LONGEST_SILENCE = 420  # A payment that has failed several times is left alone for five minutes.
ERROR_RATE = 0.15
WORKERS = ("worker1", "worker2")


class Outage:
    def __init__(self, shop, payments, release):
        self.shop, self.release = shop, release
        self.bank = shop.banks.troubled
        self.intents = [f"troubled-{number}" for number in range(payments)]
        self.healthy = [f"healthy-{number}" for number in range(9, payments, 10)]
        self.intents[9::10] = self.healthy
        self.began = time.monotonic()
        self.killed = Counter()
        self.shutdowns = []

    def say(self, text):
        print(f"{time.monotonic() - self.began:5.0f} s  {text}", flush=True)

    def start(self):
        self.shop.start_redis()
        self.shop.schedule_sweeps(every=5, sweep_concurrency=6)
        for name in WORKERS:
            self.start_worker(name)
        self.shop.start_beat(self.release)
        # Nothing would start this process again, so it sees no traps.
        self.shop.start("old-sweeper", "django idempotency sweep --forever --interval=1", "old", SOAK_TRAPS="none")

    def start_worker(self, name):
        self.shop.start_worker(name, self.release, processes=4)

    def hang(self):
        """Return the payments that were done meanwhile."""
        self.bank.hangs = True
        latecomers = self.healthy[-10:]  # They stand behind the whole backlog.
        self.shop.take_payments([intent for intent in self.intents if intent not in latecomers])
        self.shop.processes.wait_until(self.have_sweepers_hung, "Celery and the old sweeper call the bank that hangs")
        self.shop.take_payments(latecomers)
        self.say(f"{len(self.intents):,} customers have tried to pay, and are gone")
        deadline = time.monotonic() + GIVE_UP_SECONDS
        while self.shop.count("receipt") < len(self.healthy) and time.monotonic() < deadline:
            time.sleep(1)
        done = self.shop.query("SELECT intent FROM shop_effect WHERE kind = 'receipt'")
        self.say(f"{len(done):,} of {len(self.healthy):,} payments at the healthy bank are done")
        return {intent for (intent,) in done}

    def have_sweepers_hung(self):
        senders = self.bank.count_calls(None)
        return "old-sweeper" in senders and any(worker in senders for worker in WORKERS)

    def recover(self):
        self.bank.calls_a_second = FIRST_RATE_LIMIT
        self.bank.error_rate = ERROR_RATE
        self.bank.hangs = False
        self.say("the other bank is back")
        self.shop.processes.wait_until(lambda: self.bank.count_calls(429), "the rate limit is reached")
        self.kill_workers()
        self.bank.calls_a_second = RATE_LIMIT
        payments = len(self.intents)
        for booked in range(PAYMENTS_BETWEEN_KILLS, payments - PAYMENTS_BETWEEN_KILLS + 1, PAYMENTS_BETWEEN_KILLS):
            if not self.wait_for(booked, "booking"):
                return
            self.kill_workers()
        if self.wait_for(payments, "booking"):
            self.say("all are booked")
            self.wait_for(payments, "receipt")

    def kill_workers(self):
        for trap in IN_VIEWS:
            (self.shop.traps / trap).touch()
        self.shop.processes.wait_until(lambda: not any(self.shop.traps.iterdir()), "each trap kills a process")
        self.killed["Celery processes"] += len(IN_VIEWS)
        first, second = WORKERS if self.killed["whole workers"] % 2 else reversed(WORKERS)
        self.deploy(first)
        self.kill_whole(second)
        self.say(f"workers are killed at {self.shop.count('booking'):,} bookings")

    def deploy(self, name):
        """Send SIGTERM, and SIGKILL after a grace of 30 seconds."""
        began = time.monotonic()
        self.start_worker(name)
        self.shutdowns.append(time.monotonic() - began)

    def kill_whole(self, name):
        """Freeze it first. If it is waiting for a message, Redis hands it the next one, which is then lost."""
        self.shop.processes.running[name].send_signal(signal.SIGSTOP)
        time.sleep(1)
        self.shop.processes.kill(name)
        self.killed["whole workers"] += 1
        self.start_worker(name)

    def wait_for(self, number, kind):
        """Return False if the bookings or receipts stop coming. The verdict then names what is missing."""
        seen, seen_at = 0, time.monotonic()
        while seen < number and time.monotonic() - seen_at < LONGEST_SILENCE:
            time.sleep(1)
            count = self.shop.count(kind)
            if count > seen:
                seen, seen_at = count, time.monotonic()
        return seen >= number


def read_results(shop):
    rows = shop.query(
        "SELECT key, id, response_status, response_headers, response_body FROM idempotency_key "
        "WHERE state = 'sealed' AND position('checkout.pay' IN scope) > 0"
    )
    return [(key, status, read_response(pk, status, headers, body).body) for key, pk, status, headers, body in rows]


def list_counts(counts):
    return ", ".join(f"{name} ({count:,})" for name, count in sorted(counts.items()))


def run(folder, payments, release):
    settings.configure(SECRET_KEY=SECRET_KEY)  # To decrypt the results.
    with PostgresServer() as server, open_shop(folder, server.url, call_seconds=1, receipts=True) as shop:
        outage = Outage(shop, payments, release)
        outage.start()
        done_in_outage = outage.hang()
        outage.recover()
        outage.say("the end")
        effects = shop.query("SELECT intent, kind, id::text FROM shop_effect")
        verdict = judge(outage.intents, read_results(shop), shop.banks.list_charges(), effects, done_in_outage)
        releases = dict(shop.query("SELECT release, count(*) FROM shop_effect WHERE kind = 'booking' GROUP BY 1"))
    for name, intents in verdict.items():
        if intents:
            print(f"{name}, for example:", *sorted(intents)[:3])
    print(
        f"\nCalls that hung: {list_counts(outage.bank.count_calls(None))}.\n"
        f"Calls over the rate limit: {list_counts(outage.bank.count_calls(429))}.\n"
        f"Calls that failed: {list_counts(outage.bank.count_calls(500))}.\n"
        f"Seconds from SIGTERM to the end of a worker: {[round(each) for each in outage.shutdowns]}.\n"
        f"Bookings by release: {list_counts(releases)}.\n"
        f"Killed: {list_counts(outage.killed)}.\n"
        f"Of {payments:,} payments: {', '.join(f'{len(intents):,} {name}' for name, intents in verdict.items())}."
    )
    return not any(verdict.values())


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.programs.outage", description=__doc__)
    parser.add_argument("--payments", type=int, default=10_000, help="a tenth go to the healthy bank (default: 10000)")
    parser.add_argument(
        "--release", choices=["new", "old"], default="new", help="Celery runs the working tree, or the latest release"
    )
    arguments = parser.parse_args()
    if arguments.payments < FEWEST_PAYMENTS:
        parser.error(f"--payments must be at least {FEWEST_PAYMENTS}.")
    if missing := [program for program in PROGRAMS if not shutil.which(program, path=PATH)]:
        parser.error(f"Not installed: {', '.join(missing)}. docs/project/development.md names the packages.")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Not in TMPDIR: the user of Redis must reach it.
    folder = Path(tempfile.mkdtemp(prefix="idempotency-outage-", dir="/tmp"))
    print(f"The logs are in {folder}, and stay there after a failure.", flush=True)
    if not run(folder, arguments.payments, arguments.release):
        sys.exit(1)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
