"""A copy of the benchmark's PostgreSQL that runs under callgrind, so that its instructions can be counted."""

import os
import shlex
import shutil
import subprocess
import time
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from example_project.demo import postgres

from . import callgrind
from .database import url_with_port

# A server process writes its count, and begins a new one, just before it tells its client that it is ready again.
_OPTIONS = ("--zero-before=InitPostmasterChild", "--dump-before=ReadyForQuery", "--dump-line=no")


@dataclass(frozen=True)
class CountedServer:
    url: str
    pid: int
    dumps: Path

    def count(self, work):
        """Return the instructions of the server while ``work`` runs, with the end of each connection that it closes."""
        self._collect()
        work()
        return self._collect()

    def _collect(self):
        self._wait_until_idle()
        return sum(callgrind.take_total(dump) for dump in self.dumps.iterdir() if dump.stat().st_size)

    def _wait_until_idle(self):
        """A process whose client has left still cleans up, and then writes its last count."""
        quiet_looks = 0
        while quiet_looks < 3:
            time.sleep(0.005)
            children = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()
            quiet_looks = quiet_looks + 1 if all(map(_is_asleep, children)) else 0


def _is_asleep(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "S"
    except OSError:
        return False  # It has just ended.


@contextmanager
def counted_server():
    """Copy the server with the databases that it has now. To migrate them under callgrind would take minutes."""
    binaries = postgres.find_binaries(postgres.chosen_version())
    with TemporaryDirectory(prefix="idempotency-counted-", dir=postgres._shared_tmp()) as folder:
        home, dumps = Path(folder), Path(folder, "dumps")
        dumps.mkdir()
        if os.geteuid() == 0:
            for path in (home, dumps):
                shutil.chown(path, postgres._nobody().pw_uid)
        copy = [f"--dbname={postgres.database_url()}", f"--pgdata={home / 'data'}", "--checkpoint=fast", "--no-sync"]
        subprocess.run([binaries / "pg_basebackup", *copy], check=True, **postgres._as_server_user(home))
        # With setpriv, the server also ends if this process is killed.
        command = ["setpriv", "--pdeathsig=QUIT", *callgrind.VALGRIND, *_OPTIONS]
        command += [f"--callgrind-out-file={dumps}/%p", str(binaries / "postgres")]
        (home / "postgres").write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        (home / "postgres").chmod(0o755)
        port, server = postgres._serve(home, home, postgres.SETTINGS | postgres.FAST_SETTINGS | {"autovacuum": "off"})
        try:
            yield CountedServer(url_with_port(port), server.pid, dumps)
        finally:
            postgres._end(server)
