"""Three nodes of Galera, each with a process of the project that writes to it."""

import json
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from multiprocessing import get_context

import pytest

from tests.acceptance.clusters import galera_shop as shop
from tests.support.timing.waiting import eventually

pytestmark = [pytest.mark.thorough, pytest.mark.mariadb]


class Clients:
    """Sends requests, and keeps the replies to each intent."""

    def __init__(self, workers):
        self.workers = workers
        self.sent = defaultdict(list)

    def send(self, node, view, name):
        reply = self.workers[node].submit(shop.post, view, f"{view}-{name}")
        self.sent[view, name].append(reply)
        return reply

    def until_done(self, node, view, name):
        eventually(lambda: self.send(node, view, name).result().status == 201, f"{view}-{name}", within=90, pause=0.2)


@pytest.fixture
def nodes():
    from tests.acceptance.clusters.galera_nodes import cluster  # needs the driver of MariaDB

    with cluster() as started:
        started[0].run("CREATE DATABASE shop CHARACTER SET utf8mb4")
        yield started


@pytest.fixture
def clients(nodes):
    with ExitStack() as stack:
        pools = [ProcessPoolExecutor(1, get_context("spawn")) for _ in nodes]
        workers = dict(zip(nodes, map(stack.enter_context, pools), strict=True))
        for started in [worker.submit(shop.start, node.socket) for node, worker in workers.items()]:
            started.result()
        pools[0].submit(shop.migrate).result()
        for node in nodes:
            assert read_bookings(node) == []
        yield Clients(workers)


def test_each_intent_takes_effect_once_through_races_stale_reads_and_a_lost_quorum(nodes, clients):
    index_node_by_node(nodes, clients)
    race(nodes, clients)
    lose_inside_the_view(nodes, clients)
    retry_on_a_node_that_lags(nodes, clients)
    lose_the_quorum(nodes, clients)

    answered = []
    for (view, name), sent in clients.sent.items():
        clients.until_done(nodes[2], view, name)  # none is stuck
        replies = [each.result() for each in sent]
        (body,) = {reply.body for reply in replies if reply.status == 201}  # none has changed
        assert sum(len(reply.calls) for reply in replies) == (1 if view == "phased" else 0)
        answered.append((f"{view}-{name}", json.loads(body)["id"]))
    for node in nodes:
        assert read_bookings(node) == sorted(answered)  # none is doubled or lost


def index_node_by_node(nodes, clients):
    migrator = clients.workers[nodes[0]]
    migrator.submit(shop.remove_indexes).result()
    clients.until_done(nodes[0], "phased", "unindexed")
    statements = migrator.submit(shop.index_large_table).result()
    assert statements
    for number, node in enumerate(nodes):
        read_bookings(node)  # It has applied the new columns after that.
        with node.connect() as session:
            for statement in ("USE shop", *statements):
                session.query(statement)
        node.wait_for()
        clients.until_done(node, "phased", f"indexed-{number}")
    assert migrator.submit(shop.index_large_table).result() == []


def race(nodes, clients):
    for view in shop.VIEWS:
        for number in range(15):
            sent = [clients.send(node, view, number) for node in nodes]
            replies = [each.result() for each in sent]
            assert not (said := [text for reply in replies for text in reply.complaints]), "\n".join([view, *said])
            assert {reply.status for reply in replies} - {409} == {201}


def lose_inside_the_view(nodes, clients):
    for view in ("atomic", "drf"):
        with stopped_in_view(nodes[1], clients, view, "outrun") as loser:
            assert clients.send(nodes[0], view, "outrun").result().status == 201
            read_bookings(nodes[1])
        assert (loser.result().status, loser.result().complaints) == (409, [])


def retry_on_a_node_that_lags(nodes, clients):
    for view in ("leased", "phased"):
        with ExitStack() as stack:
            with stopped_in_view(nodes[0], clients, view, "stale") as first:
                read_bookings(nodes[1])
                stack.enter_context(nodes[1].lagging())  # It has the claim, and does not get the seal.
            assert first.result().status == 201
            retry = clients.send(nodes[1], view, "stale")
            until_running(nodes[1], "SET STATEMENT wsrep_sync_wait")
        assert retry.result().body == first.result().body


def lose_the_quorum(nodes, clients):
    lonely = nodes[2]
    with ExitStack() as stack:
        with stopped_in_view(lonely, clients, "atomic", "interrupted") as interrupted:
            stack.enter_context(lonely.cut_off())
        assert interrupted.result().status == 503
        for view in shop.VIEWS:
            assert clients.send(lonely, view, "cut-off").result().status == 503
            clients.workers[lonely].submit(shop.reconnect).result()
            assert clients.send(lonely, view, "cut-off").result().status == 503
            clients.until_done(nodes[0], view, "cut-off")


@contextmanager
def stopped_in_view(node, clients, view, name):
    with node.connect() as session:
        session.query("DO GET_LOCK('gate', 60)")
        reply = clients.send(node, view, name)
        until_running(node, "SELECT GET_LOCK")
        yield reply


def until_running(node, statement):
    sessions = f"SELECT id FROM information_schema.processlist WHERE info LIKE '{statement}%'"
    eventually(lambda: node.run(sessions), statement, pause=0.05)


def read_bookings(node):
    """Return the bookings, once the node has caught up."""
    return sorted(node.run("SET STATEMENT wsrep_sync_wait = 1 FOR SELECT intent, id FROM shop.booking"))
