"""Start the processes of the project, each when a test first needs it."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from uuid import uuid4

import redis

from tests.support.processes.brokers import broker_of
from tests.support.repository.releases import LATEST_RELEASE, export
from tests.support.repository.walkthrough import REPOSITORY
from tests.support.timing.waiting import eventually

_DRAMATIQ = ["dramatiq", f"{__package__}.tasks", "--processes=1", "--threads=1"]
_WORKERS = {
    "huey": ["django", "run_huey", "--delay=0.01", "--max-delay=0.05"],
    "django-huey": ["django", "djangohuey", "--queue=mail", "--delay=0.01", "--max-delay=0.05"],
    "q": ["django", "qcluster"],
    "rq": ["django", "rqworker", "--with-scheduler"],
    "tasks-redis": ["django", "run_redis_tasks", "--backend=redis", "--continuous", "--interval=0.05"],
    "dramatiq": _DRAMATIQ,
    "rabbitmq": _DRAMATIQ,
}


class Shop(ExitStack):
    def __init__(self, database, folder):
        super().__init__()
        self._socket, self._link = folder / "redis", folder / "link"
        self._given = {"database": database, "link": str(self._link), "redis": f"unix://{self._socket}"}
        self._workers, self._webs = set(), {}
        self._queue = f"idempotency-test-{uuid4().hex}"

    def open(self):
        self._start(["redis-server", "--port", "0", "--unixsocket", self._socket, "--save", ""])
        eventually(self._socket.exists, "Redis has started")
        self._link.symlink_to(self._socket)
        self.redis = self.enter_context(redis.Redis.from_url(self._given["redis"], decode_responses=True))
        self.call("migrate")

    @contextmanager
    def refusing(self, why):
        """Lead the web process to a Redis that is full or read-only. The workers keep theirs."""
        socket = self._socket.with_name(why)
        options = {"full": ["--maxmemory", "1"], "read-only": ["--replicaof", "127.0.0.1", "0"]}[why]
        server = self._start(["redis-server", "--port", "0", "--unixsocket", socket, "--save", "", *options])
        eventually(socket.exists, "Redis has started")
        self._lead_to(socket, away_from=self._socket)
        try:
            yield
        finally:
            self._lead_to(self._socket, away_from=socket)
            _kill_group(server)
            socket.unlink()

    def _lead_to(self, socket, *, away_from):
        self._link.unlink()
        self._link.symlink_to(socket)
        with redis.Redis.from_url(f"unix://{away_from}") as server:
            for client in server.client_list():
                if client["name"] == "web":
                    server.client_kill_filter(_id=client["id"])

    def _start(self, command, given=(), cwd=REPOSITORY, **options):
        environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": f"{__package__}.settings",
            "QUEUES_PROJECT": json.dumps(self._given | dict(given)),
            "dramatiq_worker_timeout": "50",
            "PYTHON_THREAD_INHERIT_CONTEXT": "1" if dict(given).get("inherits") else "0",
        }
        process = subprocess.Popen(command, cwd=cwd, env=environment, start_new_session=True, **options)
        self.enter_context(process)
        self.callback(_kill_group, process)
        return process

    def _choose_broker(self, worker):
        return {"rabbitmq": broker_of("amqp").url[:-1] + "%2F", "queue": self._queue} if worker == "rabbitmq" else {}

    def _delete_queues(self):
        from kombu import Connection

        with Connection(broker_of("amqp").url) as connection:
            for suffix in ("", ".DQ", ".XQ"):
                connection.default_channel.queue_delete(self._queue + suffix)

    def _export_release(self):
        """Return a folder with the package of the latest release, and with today's tests."""
        folder = export(LATEST_RELEASE, self._socket.with_name("release"))
        shutil.rmtree(folder / "tests")
        (folder / "tests").symlink_to(REPOSITORY / "tests")
        return folder

    def call(self, name, *args, rabbitmq=False, released=False, **kwargs):
        """Call a function of ``web.py``."""
        if (rabbitmq, released) not in self._webs:
            given = self._choose_broker("rabbitmq" if rabbitmq else None)
            given["redis"] = f"unix://{self._link}?client_name=web"
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            cwd = self._export_release() if released else REPOSITORY
            command = [sys.executable, "-m", f"{__package__}.web"]
            self._webs[rabbitmq, released] = self._start(command, given, cwd=cwd, **pipes)
        web = self._webs[rabbitmq, released]
        print(json.dumps([name, args, kwargs]), file=web.stdin, flush=True)
        answer = json.loads(web.stdout.readline())
        assert "error" not in answer, answer["error"]
        return answer["result"]

    def post_with_inheriting_threads(self, way, order):
        """Post to a new process whose threads inherit the context, as they do in free-threaded Python."""
        self.post(way, uuid4().hex)  # This starts the worker.
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        web = self._start([sys.executable, "-m", f"{__package__}.web"], {"inherits": True}, **pipes)
        return json.loads(web.communicate(json.dumps(["post", [way, order], {}]))[0])

    def kill_in(self, failpoint, name, *args):
        """Call a function of ``web.py`` in a process of its own, which is killed at the failpoint."""
        web = self._start([sys.executable, "-m", f"{__package__}.web"], stdin=subprocess.PIPE, text=True)
        calls = [["arm", [f"{failpoint}:kill"], {}], [name, args, {}]]
        web.communicate("".join(f"{json.dumps(each)}\n" for each in calls))
        assert web.returncode == -signal.SIGKILL

    def post(self, way, order, **options):
        worker = way.split()[0]
        if worker not in self._workers:
            given = self._choose_broker(worker)
            if given:
                self.callback(self._delete_queues)
            self._start([sys.executable, "-m", *_WORKERS[worker]], given)
            self._workers.add(worker)
        return self.call("post", way, order, rabbitmq=worker == "rabbitmq", **options)

    def find_runs(self, way, order):
        """Return what each run has seen, once the worker has also run a task that was queued later."""
        later = uuid4().hex
        self.post(way, later)
        eventually(lambda: self.redis.exists(f"runs:{later}"), "the worker has run a later task")
        return self.redis.lrange(f"runs:{order}", 0, -1)


def _kill_group(process):
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
