"""Run a shop on HAProxy, PgBouncer, Patroni and Celery, through kills, a deployment and its rollback, all on 127.0.0.1.

Ends with status 1 if an intent is doubled, lost, changed or stuck, or if a fault or the deployment does not happen.
"""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

from tests.support.repository.releases import LATEST_RELEASE

from .cluster import PROGRAMS, Cluster
from .deployment import Deployment
from .processes import PATH, PATIENCE, Processes
from .shop.traps import IN_TASKS, IN_VIEWS
from .verdict import judge
from .witnesses import Bank, Clients

BETWEEN_FAILOVERS = 100
BETWEEN_KILLS = 2


class Schedule:
    """Each step waits until it has happened, or raises. So a slow machine takes longer, and leaves nothing out."""

    def __init__(self, cluster, shop):
        self.cluster, self.shop = cluster, shop
        self.began, self.next_failover = time.monotonic(), BETWEEN_FAILOVERS
        self.killed = Counter()

    @property
    def elapsed(self):
        return time.monotonic() - self.began

    def say(self, text):
        print(f"{self.elapsed:5.0f} s  {text}", flush=True)

    def run(self, seconds):
        self.say(f"both servers run {LATEST_RELEASE[:8]}")
        self.disturb(IN_VIEWS, until=seconds * 0.1)
        self.shop.migrate("new")
        self.shop.start_sweeper("new")
        self.shop.start_celery("new")
        self.shop.start_web(0, "new")
        self.say("migrated, and one server is new")
        self.disturb(IN_VIEWS, until=seconds * 0.25)
        self.shop.start_web(1, "new")
        self.say("both servers are new")
        self.kill_servers()
        self.disturb(IN_VIEWS + IN_TASKS, until=seconds * 0.7)
        self.shop.start_sweeper("old")
        self.shop.start_celery("old")
        self.shop.start_web(0, "old")
        self.say("rolled back, but for one server")
        self.disturb(IN_VIEWS + IN_TASKS, until=seconds)

    def disturb(self, traps, *, until):
        kills = 0
        while kills < len(traps) or self.elapsed < until:
            time.sleep(BETWEEN_KILLS)
            trap = traps[kills % len(traps)]
            self.shop.kill_worker(trap)
            self.killed["Celery workers" if trap in IN_TASKS else "web workers"] += 1
            kills += 1
            if self.next_failover < self.elapsed < until:
                self.kill_servers()

    def kill_servers(self):
        self.shop.kill_web(random.randrange(2))
        self.killed["application servers"] += 1
        self.cluster.fail_over()
        self.killed["primaries"] += 1
        self.say("the standby took over from the killed primary, which has rejoined")
        self.next_failover = self.elapsed + BETWEEN_FAILOVERS


def wait_for_receipts(cluster, patience):
    """Do not raise: what is missing afterwards counts as lost."""
    missing = "SELECT intent FROM shop_effect GROUP BY intent HAVING bool_and(kind = 'booking')"
    deadline = time.monotonic() + patience
    while time.monotonic() < deadline and cluster.query(f"{missing} UNION SELECT '' FROM idempotency_staged_task"):
        time.sleep(1)
    time.sleep(5)  # for second deliveries


def soak(folder, seconds, *, protected):
    with ExitStack() as stack:
        bank = stack.enter_context(closing(Bank(folder)))
        cluster = Cluster(stack.enter_context(closing(Processes(folder))))
        shop = Deployment(cluster, bank, protected=protected)
        cluster.start()
        shop.migrate("old")
        shop.start_sweeper("old")
        shop.start_celery("old")
        shop.start_web(0, "old")
        shop.start_web(1, "old")
        clients = stack.enter_context(closing(Clients(cluster.front, folder)))
        schedule = Schedule(cluster, shop)
        schedule.run(seconds)
        took = schedule.elapsed
        clients.finish()
        if protected:  # otherwise this would double every intent, whatever happened before
            clients.repeat_all()
        wait_for_receipts(cluster, PATIENCE if protected else 10)
        effects = cluster.query("SELECT intent, kind, id::text FROM shop_effect")
        releases = cluster.query("SELECT DISTINCT release FROM shop_effect")
    responses = clients.log.read()
    verdict = judge(responses, bank.log.read(), effects, clients.given_up)
    kinds = Counter(kind for _, kind, _ in effects)
    print("Responses by status (0: none):", dict(sorted(Counter(status for _, status, _ in responses).items())))
    for name, intents in verdict.items():
        if intents:
            print(f"{name}, for example:", *sorted(intents)[:3])
    print(
        f"\nIn {took / 60:.0f} minutes, clients sent {len({intent for intent, _, _ in responses}):,} intents in "
        f"{len(responses):,} requests, and Celery wrote {kinds['receipt']:,} receipts.\n"
        f"Killed: {', '.join(f'{name} ({count})' for name, count in schedule.killed.most_common())}.\n"
        f"Intents: {', '.join(f'{len(intents):,} {name}' for name, intents in verdict.items())}."
    )
    assert ("old",) in releases, "the old release booked nothing"
    assert ("new",) in releases, "the new release booked nothing"
    return not any(verdict.values())


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.programs.soak", description=__doc__)
    parser.add_argument("--seconds", type=int, default=120, help="the least duration of the load (default: 120)")
    parser.add_argument("--unprotected", action="store_true", help="without keys and outbox, to see it fail")
    arguments = parser.parse_args()
    if missing := [program for program in PROGRAMS if not shutil.which(program, path=PATH)]:
        parser.error(f"Not installed: {', '.join(missing)}. docs/project/development.md names the packages.")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Not in TMPDIR: the servers' user must reach it, and the path of a socket must be short.
    folder = Path(tempfile.mkdtemp(prefix="idempotency-soak-", dir="/tmp"))
    print(f"The logs are in {folder}, and stay there after a failure.", flush=True)
    if not soak(folder, arguments.seconds, protected=not arguments.unprotected):
        sys.exit(1)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
