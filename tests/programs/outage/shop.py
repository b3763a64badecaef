"""Runs the shop with its two banks and Redis, for the outage and for the benchmark of recovery."""

import json
import shutil
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import psycopg

from example_project.demo.ports import reserve_port
from tests.programs.soak.deployment import Installation
from tests.programs.soak.processes import Processes

from .banks import Banks

PROGRAMS = ("redis-server", "setpriv")
GIVE_UP_SECONDS = 90


@contextmanager
def open_shop(folder, database_url, *, call_seconds, receipts):
    with ExitStack() as stack:
        banks = stack.enter_context(closing(Banks()))
        database = stack.enter_context(psycopg.connect(database_url, autocommit=True))
        shop = Shop(stack.enter_context(closing(Processes(folder))), banks, database)
        shop.env |= {
            "DJANGO_SETTINGS_MODULE": "checkout.settings",
            "OUTAGE_CALL_SECONDS": str(call_seconds),
            "OUTAGE_DATABASE": database_url,
            "OUTAGE_GIVE_UP_SECONDS": str(GIVE_UP_SECONDS),
            "OUTAGE_RECEIPTS": str(receipts),
        }
        shop.start("migrate", "django migrate --run-syncdb")
        shop.processes.finish("migrate")
        yield shop


class Shop(Installation):
    def __init__(self, processes, banks, database):
        self.banks, self.database = banks, database
        self.redis_port = reserve_port()
        super().__init__(processes, bank_port=banks.server_port, redis_port=self.redis_port)
        shutil.copytree(Path(__file__).with_name("checkout"), processes.folder / "checkout")

    def start(self, name, command, release="new", **env):
        self.replace(name, release, command, OUTAGE_SENDER=name, **env)

    def start_redis(self):
        options = ("--bind", "127.0.0.1", "--port", self.redis_port, "--save", "")
        self.processes.start_server("redis", "redis-server", *options)

    def schedule_sweeps(self, **options):
        self.env["OUTAGE_SCHEDULE"] = json.dumps(options)

    def start_beat(self, release="new"):
        self.start("beat", "celery -A checkout.loaded beat --scheduler=celery.beat.Scheduler", release)

    def start_worker(self, name, release="new", *, processes):
        options = f"-n {name} -c {processes} --prefetch-multiplier=1 --without-mingle --without-gossip"
        self.start(name, f"celery -A checkout.loaded worker {options}", release)

    def take_payments(self, intents):
        path = self.processes.write("intents.txt", "\n".join(intents))
        self.start("customers", f"checkout.customers {path.name}")
        self.processes.finish("customers", within=120 + len(intents) / 10)

    def query(self, statement, *parameters):
        return self.database.execute(statement, parameters).fetchall()

    def count(self, kind):
        """Count the bookings or the receipts."""
        return self.query("SELECT count(*) FROM shop_effect WHERE kind = %s", kind)[0][0]
