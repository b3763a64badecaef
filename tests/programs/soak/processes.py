"""Starts and ends the programs of a soak."""

import os
import pwd
import shutil
import signal
import subprocess
from contextlib import suppress
from http.client import HTTPConnection, HTTPException

from tests.support.timing.waiting import eventually

PATH = f"{os.environ['PATH']}:/usr/sbin"
PATIENCE = 180
"""Seconds for anything to happen: a failover on a busy machine must fit."""


def ask(port, path, key=None):
    """GET, or POST with a key. Return status and body; the status is 0 if there is no response."""
    connection = HTTPConnection("127.0.0.1", port, timeout=20)
    try:
        connection.request("POST" if key else "GET", path, headers={"Idempotency-Key": key} if key else {})
        response = connection.getresponse()
        return response.status, response.read().decode()
    except OSError, HTTPException:
        return 0, ""
    finally:
        connection.close()


class Processes:
    def __init__(self, folder):
        self.folder = folder
        self.running = {}
        self.server_user = {}
        self.data = folder / "data"
        self.data.mkdir(mode=0o700)
        if os.geteuid() == 0:  # which PostgreSQL and PgBouncer refuse
            nobody = pwd.getpwnam("nobody")
            self.server_user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            folder.chmod(0o755)
            shutil.chown(self.data, nobody.pw_uid, nobody.pw_gid)

    def write(self, name, text):
        path = self.folder / name
        path.write_text(text)
        path.chmod(0o644)
        return path

    def start(self, name, *command, env=None, **user):
        """Call this in the main thread: the program gets SIGTERM when that ends, even by SIGKILL."""
        with (self.folder / f"{name}.log").open("ab") as log:
            self.running[name] = subprocess.Popen(
                ["setpriv", "--pdeathsig=TERM", *map(str, command)],
                cwd=self.folder,
                env={"PATH": PATH, "HOME": str(self.data), "LANG": "C.UTF-8", **(env or {})},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                **user,
            )

    def start_server(self, name, *command):
        self.start(name, *command, **self.server_user)

    def finish(self, name, within=PATIENCE):
        status = self.running[name].wait(within)
        del self.running[name]
        assert status == 0, f"{name} ended with status {status}"

    def stop(self, name):
        self.running[name].terminate()
        with suppress(subprocess.TimeoutExpired):
            self.running[name].wait(30)
        self.kill(name)

    def kill(self, name):
        process = self.running.pop(name)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def close(self):
        for name in reversed(list(self.running)):
            self.stop(name)

    def wait_until(self, look, what):
        def look_while_all_run():
            ended = [name for name, process in self.running.items() if process.poll() is not None]
            assert not ended, f"ended unasked: {', '.join(ended)}"
            return look()

        return eventually(look_while_all_run, what, within=PATIENCE, pause=0.5)
