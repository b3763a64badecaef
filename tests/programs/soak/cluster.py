"""The servers around the shop: clients → HAProxy → shop → PgBouncer → HAProxy → Patroni's primary."""

import json
import os
import signal
import subprocess
from contextlib import suppress

import psycopg

from example_project.demo.ports import reserve_port
from example_project.demo.postgres import find_binaries

from .processes import ask

PROGRAMS = ("etcd", "haproxy", "patroni", "pgbouncer", "pgrep", "redis-server", "setpriv")
POSTGRES = "15"  # the newest that the Patroni of Debian 12 knows

HAPROXY = """
global
    maxconn 200
    nbthread 1
defaults
    timeout connect 5s
    timeout check 10s
    timeout client 1h
    timeout server 1h
listen shop
    bind 127.0.0.1:{front}
    mode http
    balance roundrobin
    retries 2
    option redispatch 1
    retry-on conn-failure empty-response
    http-request disable-l7-retry unless {{ req.hdr(Idempotency-Key) -m found }}
    server web0 127.0.0.1:{web[0]}
    server web1 127.0.0.1:{web[1]}
listen primary
    bind 127.0.0.1:{primary}
    option httpchk OPTIONS /primary
    default-server inter 1s fall 3 rise 1 on-marked-down shutdown-sessions
    server node0 127.0.0.1:{nodes[0].port} check port {nodes[0].api}
    server node1 127.0.0.1:{nodes[1].port} check port {nodes[1].api}
"""

PGBOUNCER = """
[databases]
postgres = host=127.0.0.1 port={primary} user=postgres
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {pooler}
unix_socket_dir =
auth_type = any
pool_mode = transaction
server_login_retry = 1
query_wait_timeout = 10
"""


class Node:
    """Patroni with its PostgreSQL."""

    def __init__(self, name, processes, etcd):
        self.name, self.processes, self.etcd = name, processes, etcd
        self.port, self.api = reserve_port(), reserve_port()
        self.data = processes.data / name

    def start(self):
        api, address = f"127.0.0.1:{self.api}", f"127.0.0.1:{self.port}"
        configuration = {
            "scope": "soak",
            "name": self.name,
            "etcd3": {"host": f"127.0.0.1:{self.etcd}"},
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "initdb": ["no-sync", {"encoding": "UTF8"}, {"auth": "trust"}],
                "dcs": {
                    "ttl": 20,
                    "loop_wait": 2,
                    "retry_timeout": 9,
                    "synchronous_mode": True,
                    "synchronous_mode_strict": True,
                },
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.data),
                "bin_dir": str(find_binaries(POSTGRES)),
                "pgpass": f"{self.data}.pgpass",
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "standby"}},
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "use_pg_rewind": True,
                "remove_data_directory_on_rewind_failure": True,
                # Processes die here, but not the kernel, which has all that they wrote.
                "parameters": {"fsync": "off", "jit": "off", "unix_socket_directories": str(self.processes.data)},
            },
        }
        path = self.processes.write(f"{self.name}.yml", json.dumps(configuration))
        self.processes.start_server(self.name, "patroni", path)

    def has_role(self, role):
        return ask(self.api, f"/{role}")[0] == 200

    def kill(self):
        """As if its machine had died: nobody says goodbye, or hands the leadership over."""
        postmaster = (self.data / "postmaster.pid").read_text().split()[0]
        children = subprocess.check_output(["pgrep", "--parent", postmaster], text=True).split()
        self.processes.kill(self.name)
        for pid in (postmaster, *children):
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        # In a container, nobody may reap the postmaster, and its locks would look alive.
        (self.data / "postmaster.pid").unlink()
        (self.processes.data / f".s.PGSQL.{self.port}.lock").unlink()


class Cluster:
    def __init__(self, processes):
        self.processes = processes
        self.front, self.primary, self.pooler, self.redis, self.etcd = (reserve_port() for _ in range(5))
        self.web = [reserve_port(), reserve_port()]
        self.nodes = [Node(f"node{number}", processes, self.etcd) for number in range(2)]

    def start(self):
        start, write = self.processes.start_server, self.processes.write
        clients, peers = f"http://127.0.0.1:{self.etcd}", f"http://127.0.0.1:{reserve_port()}"
        start(
            "etcd",
            "etcd",
            f"--data-dir={self.processes.data}/etcd",
            f"--listen-client-urls={clients}",
            f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers}",
            f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster=default={peers}",
        )
        self.processes.wait_until(lambda: ask(self.etcd, "/health")[0] == 200, "etcd answers")
        for node in self.nodes:
            node.start()
        start("redis", "redis-server", "--bind", "127.0.0.1", "--port", self.redis, "--save", "")
        start("haproxy", "haproxy", "-db", "-f", write("haproxy.cfg", HAPROXY.format_map(vars(self))))
        start("pgbouncer", "pgbouncer", write("pgbouncer.ini", PGBOUNCER.format_map(vars(self))))
        self.wait_for_pair()

    def wait_for_pair(self):
        def find_pair():
            for primary, standby in (self.nodes, self.nodes[::-1]):
                if standby.has_role("synchronous") and primary.has_role("primary"):
                    return primary, standby
            return None

        return self.processes.wait_until(find_pair, "a primary has a synchronous standby")

    def fail_over(self):
        primary, standby = self.wait_for_pair()
        primary.kill()
        self.processes.wait_until(lambda: standby.has_role("primary"), "the standby is promoted")
        primary.start()
        self.wait_for_pair()

    def query(self, statement):
        primary, _ = self.wait_for_pair()
        with psycopg.connect(host="127.0.0.1", port=primary.port, user="postgres", dbname="postgres") as connection:
            return connection.execute(statement).fetchall()
