"""Three nodes of MariaDB Galera on the loopback interface."""

import getpass
import os
import shutil
import signal
import subprocess
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import MySQLdb

from example_project.demo.ports import reserve_port
from tests.support.timing.waiting import eventually

# Under root, the rsync of a state transfer would write as nobody.
USER = "mysql" if os.getuid() == 0 else getpass.getuser()


class Node:
    def __init__(self, home, ports):
        self.home, self.socket, self.log = home, f"{home}.socket", home.with_suffix(".log")
        self.port, self.group, self.increments, self.snapshots = ports
        self.options = ["--no-defaults", f"--user={USER}", f"--datadir={home}", "--innodb-log-file-size=8M"]
        home.mkdir()
        shutil.chown(home, USER)

    @contextmanager
    def running(self, peers):
        provider = (
            f"gmcast.listen_addr=tcp://127.0.0.1:{self.group};ist.recv_addr=127.0.0.1:{self.increments};"
            "ist.recv_bind=127.0.0.1;gcache.size=16M"
        )
        command = [
            *("timeout", "--signal=KILL", "300", "mariadbd", *self.options),
            *("--bind-address=127.0.0.1", f"--port={self.port}", f"--socket={self.socket}"),
            *("--binlog-format=ROW", "--innodb-autoinc-lock-mode=2", "--innodb-flush-log-at-trx-commit=0"),
            *("--wsrep-on", "--wsrep-provider=/usr/lib/galera/libgalera_smm.so"),
            f"--wsrep-provider-options={provider}",
            f"--wsrep-node-name={self.home.name}",
            f"--wsrep-node-address=127.0.0.1:{self.group}",
            f"--wsrep-sst-receive-address=127.0.0.1:{self.snapshots}",
            "--wsrep-cluster-address=gcomm://" + ",".join(f"127.0.0.1:{peer.group}" for peer in peers),
        ]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, cwd=self.home, start_new_session=True)
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def connect(self):
        return closing(MySQLdb.connect(unix_socket=self.socket, user="root", autocommit=True))

    def run(self, statement):
        with self.connect() as session, session.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchall()

    def wait_for(self, status="wsrep_local_state_comment", value="Synced"):
        def has_it():
            assert self.process.poll() is None, self.log.read_text()[-3000:]
            with suppress(MySQLdb.OperationalError):
                return self.run(f"SHOW STATUS LIKE '{status}'") == ((status, value),)

        eventually(has_it, f"{status} is {value}", within=120, pause=0.1)

    @contextmanager
    def cut_off(self):
        self.run("SET GLOBAL wsrep_provider_options = 'gmcast.isolate=1'")
        self.wait_for("wsrep_ready", "OFF")
        yield
        self.run("SET GLOBAL wsrep_provider_options = 'gmcast.isolate=0'")
        self.wait_for()

    @contextmanager
    def lagging(self):
        """Apply no commits of other nodes in this block."""
        with self.connect() as session:
            session.query("FLUSH TABLES WITH READ LOCK")
            yield


@contextmanager
def cluster():
    with ExitStack() as stack:
        home = Path(stack.enter_context(TemporaryDirectory(prefix="galera", ignore_cleanup_errors=True)))
        shutil.chown(home, USER)
        ports = [reserve_port() for _ in range(12)]
        nodes = [Node(home / f"node{number}", ports[number::3]) for number in range(3)]
        install = ["mariadb-install-db", *nodes[0].options, "--auth-root-authentication-method=normal"]
        subprocess.run([*install, "--skip-test-db"], check=True, stdout=subprocess.DEVNULL)
        stack.enter_context(nodes[0].running(peers=[]))
        nodes[0].wait_for()
        for node in nodes[1:]:
            stack.enter_context(node.running(peers=nodes[:1]))
        for node in reversed(nodes):
            node.wait_for()
        yield nodes
