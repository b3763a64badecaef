"""A primary of PostgreSQL with a synchronous standby, which goes away or takes over."""

import json
import secrets
import select
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import psycopg
import pytest

from example_project.demo import postgres
from example_project.demo.ports import reserve_port
from tests.support.processes.poolers import pgbouncer
from tests.support.timing import waiting

pytestmark = pytest.mark.thorough

eventually = partial(waiting.eventually, within=90, pause=0.05)

PASSWORD = secrets.token_hex()
KINDS = ("atomic", "leased", "task", "finish", "call", "once")
WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
END_LEASES = "UPDATE idempotency_key_in_flight SET lease_expires_at = now() - interval '1 hour', sweep_after = NULL"


class Node:
    def __init__(self, stack, copy_of=None):
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=postgres._shared_tmp())))
        self.data, self.port = self.home / "data", reserve_port()
        self.binaries = postgres.find_binaries(postgres.chosen_version())
        self.url = f"postgres://postgres:{PASSWORD}@127.0.0.1:{self.port}/postgres"
        self.entry = {
            "NAME": "postgres",
            "USER": "postgres",
            "PASSWORD": PASSWORD,
            "HOST": "127.0.0.1",
            "PORT": self.port,
        }
        if copy_of:
            self.home.chmod(0o711)
            subprocess.run([shutil.which("cp"), "-a", copy_of.data, self.data], check=True)
        else:
            postgres._init(self.home, self.binaries, PASSWORD)
        self.stack = stack

    def start(self, follows=None):
        options = {"listen_addresses": "127.0.0.1", "port": self.port, "unix_socket_directories": "", "fsync": "off"}
        # This hides the warning of a cancelled wait, as a project may.
        options |= {"client_min_messages": "error", "log_min_messages": "fatal"}
        if follows:
            (self.data / "standby.signal").touch()
            options |= {"primary_conninfo": follows.url, "wal_retrieve_retry_interval": "100ms"}
        command = [self.binaries / "postgres", "-D", self.data, *postgres._flags(options)]
        self.process = subprocess.Popen(command, **postgres._as_server_user(self.home))
        self.stack.callback(postgres._end, self.process)
        assert postgres._wait_until_ready(self.process, self.data / "postmaster.pid")

    def crash(self):
        postgres._end(self.process)

    def sql(self, statement):
        with psycopg.connect(self.url, autocommit=True, options="-c synchronous_commit=local") as session:
            cursor = session.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def set(self, name, value):
        self.sql(f"ALTER SYSTEM SET {name} = '{value}'")
        self.sql("SELECT pg_reload_conf()")
        eventually(lambda: self.sql(f"SHOW {name}") == [(value,)], f"{name} is set")

    def require_standby(self):
        self.set("synchronous_standby_names", "*")
        eventually(lambda: self.sql("SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"), "it follows")

    def cancel_commits(self):
        """Spare the wait that the package adds, which has to end by itself."""
        self.sql(f"SELECT pg_cancel_backend(pid) {WAITING} AND query NOT LIKE '%emit_message%'")

    def cancel_all(self):
        self.sql(f"SELECT pg_cancel_backend(pid) {WAITING}")

    @contextmanager
    def gate(self):
        with psycopg.connect(self.url) as session:
            session.execute("SELECT pg_advisory_xact_lock(1)")
            yield

    def until(self, count, sessions):
        eventually(lambda: len(self.sql(f"SELECT pid {sessions}")) >= count, sessions)


class Worker:
    def __init__(self, stack, entry):
        command = [sys.executable, "-m", "tests.acceptance.clusters.failover_worker", json.dumps(entry)]
        self.process = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=Path(__file__).parents[3])
        )
        stack.callback(self.process.kill)

    def send(self, name, kinds=KINDS):
        self.process.stdin.write(json.dumps([name, kinds]).encode() + b"\n")
        self.process.stdin.flush()
        return self

    def answers(self, meanwhile=lambda: None):
        eventually(lambda: meanwhile() or select.select([self.process.stdout], [], [], 0)[0], "the worker answers")
        answers, self.sent = json.loads(self.process.stdout.readline())
        return answers


@pytest.fixture(scope="module")
def migrated():
    with ExitStack() as stack:
        node = Node(stack)
        node.start()
        with ExitStack() as inner:
            assert Worker(inner, node.entry).send("", ["migrate"]).answers() == {"migrate": None}
        node.sql("CREATE TABLE effect (intent text, receipt text)")
        node.process.terminate()
        node.process.wait()
        yield node


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def pair(stack, migrated):
    primary, standby = Node(stack, migrated), Node(stack, migrated)
    primary.start()
    standby.start(follows=primary)
    return primary, standby


def either(primary, standby, **options):
    hosts = {"HOST": "127.0.0.1,127.0.0.1", "PORT": f"{primary.port},{standby.port}"}
    return primary.entry | hosts | {"OPTIONS": {"target_session_attrs": "read-write", **options}}


def assert_kept(node, worker, name, answers):
    """No intent is doubled, lost, changed or stuck."""
    effects = node.sql(f"SELECT intent, receipt FROM effect WHERE intent LIKE '{name}-%'")
    assert sorted(effects) == sorted((f"{name}-{kind}", receipt) for kind, receipt in answers.items())
    assert worker.send(name, [*answers]).answers() == answers
    assert node.sql("SELECT id FROM idempotency_key_in_flight") == []


def lose_standby_before_commits(primary, standby, worker):
    with primary.gate():
        worker.send("pay")
        primary.until(len(KINDS), "FROM pg_stat_activity WHERE wait_event = 'advisory'")
        standby.crash()
    primary.until(len(KINDS), WAITING)


@pytest.mark.parametrize("interruption", ["cancel", "terminate", "restart"])
def test_nobody_hears_of_a_commit_that_a_failover_loses(stack, pair, interruption):
    primary, standby = pair
    primary.require_standby()
    worker = Worker(stack, either(*pair))
    lose_standby_before_commits(primary, standby, worker)
    if interruption == "terminate":
        primary.sql(f"SELECT pg_terminate_backend(pid) {WAITING}")
    elif interruption == "restart":
        primary.crash()
        primary.start()
    assert worker.answers(primary.cancel_all) == dict.fromkeys(KINDS, 503)
    assert len(primary.sql("SELECT * FROM effect")) == len(KINDS) - 1, "all but the call are committed here"

    primary.sql(END_LEASES)
    assert worker.send("pay").answers(primary.cancel_all) == dict.fromkeys(KINDS, 503)
    primary.sql(f"{END_LEASES}; UPDATE idempotency_staged_task SET due_at = now()")
    swept = worker.send("", ["sweep", "outbox"]).answers(primary.cancel_all)
    assert swept == {"sweep": ["postponed"], "outbox": {"tasks_kept": 1}}
    assert worker.sent == []

    primary.crash()
    standby.start(follows=primary)
    standby.sql("SELECT pg_promote()")
    assert standby.sql("SELECT * FROM effect") == []
    standby.sql(END_LEASES)
    assert_kept(standby, worker, "pay", worker.send("pay").answers())
    assert sorted(worker.sent) == ["pay-call", "pay-task"]


def test_behind_pgbouncer_the_wait_ends_in_503_until_the_standby_is_back(stack, pair, tmp_path):
    primary, standby = pair
    port = stack.enter_context(pgbouncer(tmp_path, size=10, entry=primary.entry))
    worker = Worker(stack, primary.entry | {"PORT": port})
    earlier = worker.send("earlier", ["atomic", "joined"]).answers()
    primary.require_standby()  # while connections are open
    lose_standby_before_commits(primary, standby, worker)
    assert worker.answers(primary.cancel_commits) == dict.fromkeys(KINDS, 503)
    eventually(lambda: not primary.sql(f"SELECT 1 {WAITING} AND query LIKE '%emit_message%'"), "no wait is left")
    assert worker.send("earlier", [*earlier]).answers(primary.cancel_all) == dict.fromkeys(earlier, 503)
    worker.send("other", ["keyless"]).answers(primary.cancel_all)
    assert worker.sent == []

    standby.start(follows=primary)
    primary.require_standby()
    primary.sql(f"{END_LEASES}; UPDATE idempotency_staged_task SET due_at = now()")
    assert_kept(primary, worker, "pay", worker.send("pay").answers())
    assert_kept(primary, worker, "earlier", earlier)
    worker.send("", ["outbox"]).answers()
    assert sorted(worker.sent) == ["other-keyless", "pay-call", "pay-task"]


def test_a_project_with_local_commits_does_not_wait_for_the_standby(stack, pair):
    primary, standby = pair
    primary.require_standby()
    standby.crash()
    worker = Worker(stack, either(*pair, options="-c synchronous_commit=local"))
    assert_kept(primary, worker, "pay", worker.send("pay").answers())


@pytest.mark.parametrize("pooled", [False, True])
def test_connections_leave_a_primary_that_has_become_read_only(stack, pair, pooled):
    primary, standby = pair
    primary.require_standby()
    with_pool = either(*pair, pool={"min_size": 1, "max_size": 1}) | {"CONN_MAX_AGE": 0, "ATOMIC_REQUESTS": True}
    worker, kinds = (Worker(stack, with_pool), ["atomic"]) if pooled else (Worker(stack, either(*pair)), KINDS)
    earlier = worker.send("earlier", kinds).answers()
    primary.set("default_transaction_read_only", "on")
    standby.sql("SELECT pg_promote()")
    assert worker.send("pay", kinds).answers() == dict.fromkeys(kinds, 503)
    assert_kept(standby, worker, "pay", worker.send("pay", kinds).answers())
    assert_kept(standby, worker, "earlier", earlier)
