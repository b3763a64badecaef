"""Processes that run the shop on one version of the package, and empty databases for them."""

import json
import os
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path
from uuid import uuid4

from django.db import connection


class Worker:
    """Answers the commands in shop/commands.py, and ends with its input."""

    def __init__(self, code, database, folder):
        self.log = folder / f"{uuid4().hex}.log"
        environment = os.environ | {
            "PYTHONPATH": str(code),
            "DJANGO_SETTINGS_MODULE": "shop.settings",
            "SHOP_DATABASE": json.dumps(database),
        }
        if not Path(__file__).resolve().is_relative_to(code):
            # Coverage would take the released package for today's.
            environment = {name: value for name, value in environment.items() if not name.startswith("COVERAGE_")}
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "shop"],
                cwd=Path(__file__).parent,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )

    def send(self, command, **arguments):
        print(json.dumps([command, arguments]), file=self.process.stdin, flush=True)

    def receive(self):
        assert self.process.stdout
        line = self.process.stdout.readline()
        assert line, f"The worker has ended:\n{self.log.read_text()[-5000:]}"
        answer = json.loads(line)
        assert "result" in answer, answer["error"]
        return answer["result"]

    def ask(self, command, **arguments):
        self.send(command, **arguments)
        return self.receive()

    @contextmanager
    def encrypting(self, is_on=True):
        """Give the worker ENCRYPTION_KEYS for a while."""
        self.ask("set_encryption_keys", keys=["k" * 32] if is_on else [])
        try:
            yield
        finally:
            self.ask("set_encryption_keys", keys=[])


@contextmanager
def running(code, database, folder):
    worker = Worker(code, database, folder)
    try:
        assert Path(worker.ask("source")).parents[1] == code, "The worker has imported another version."
        yield worker
    finally:
        try:
            worker.process.communicate(timeout=60)
        finally:
            worker.process.kill()


@contextmanager
def scratch_database(folder):
    """Yield the settings of an empty database of the kind that the suite runs on."""
    name = f"upgrade_{uuid4().hex[:12]}"
    entry = {key: connection.settings_dict[key] for key in ("ENGINE", "HOST", "PORT", "USER", "PASSWORD", "OPTIONS")}
    if connection.vendor == "sqlite":
        yield entry | {"NAME": str(folder / name)}
        return
    postgresql = connection.vendor == "postgresql"
    parameters = connection.get_connection_params() | ({"dbname": "postgres"} if postgresql else {"database": ""})
    with closing(connection.Database.connect(**parameters, autocommit=True)) as server, server.cursor() as cursor:
        cursor.execute(f"CREATE DATABASE {name}")
        try:
            yield entry | {"NAME": name}
        finally:
            cursor.execute(f"DROP DATABASE {name} {'WITH (FORCE)' if postgresql else ''}")
