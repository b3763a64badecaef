"""Servers whose requests each need a second connection, mostly eight threads of gunicorn behind a PgBouncer of four."""

import os
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from threading import Event
from time import monotonic, sleep
from urllib.parse import urlsplit

import pytest
from django.db import connection

from django_idempotency import IdempotencyMode
from tests.support.payments.payer import Payer, effects
from tests.support.processes.poolers import pgbouncer
from tests.support.processes.servers import AsgiServer, served, url_of_tests
from tests.support.sending.calls import call
from tests.support.timing.waiting import eventually, sessions

pytestmark = [pytest.mark.thorough, pytest.mark.skipif(connection.vendor != "postgresql", reason="needs PgBouncer")]


class Pooler(ExitStack):
    """A PgBouncer that lets its clients wait as long as it does by default."""

    def __init__(self, folder, size):
        super().__init__()
        folder.mkdir()
        self._folder, self._size, self.port = folder, size, 0
        self.restart()

    def restart(self):
        self.close()
        started = pgbouncer(self._folder, size=self._size, more="query_wait_timeout = 120", port=self.port)
        self.port = self.enter_context(started)


class Shop:
    def __init__(self, folder, first, second):
        self.first, self.second = first, second
        self.payer = Payer()
        self._runs = folder / "runs"
        self._runs.touch()

    @contextmanager
    def serving(self, *, has_address, max_age=0):
        url = urlsplit(url_of_tests())
        environment = {
            "DATABASE_URL": url._replace(netloc=f"any@127.0.0.1:{self.first.port}").geturl(),
            "SECOND_CONNECTION_PORT": str(self.second.port if has_address else 0),
            "ROOT_URLCONF": "tests.support.sites.second_connection_urls",
            "FILE_OF_RUNS": str(self._runs),
            "ATOMIC_REQUESTS": "true",
            "CONN_MAX_AGE": str(max_age),
            "IDEMPOTENCY_LEASE": "2s",
        }
        with served(environment, workers=1, threads=8) as self.api:
            try:
                assert self.send(self.order()).status == 201  # The worker has started.
                yield
            finally:
                print(self.api.log()[-5000:])

    def order(self):
        return self.payer.deposit(IdempotencyMode.AT_MOST_ONCE)

    def send(self, request):
        return call(self.api.address, request, token=self.payer.token)

    def runs(self):
        return Counter(self._runs.read_text().split())


@pytest.fixture
def shop(committed_on_server, tmp_path):
    with Pooler(tmp_path / "first", size=4) as first, Pooler(tmp_path / "second", size=1) as second:
        yield Shop(tmp_path, first, second)


def test_by_default_each_request_is_answered_and_a_refused_one_keeps_its_key(shop):
    def send(request):
        deadline = monotonic() + 10
        answer = shop.send(request)
        assert monotonic() < deadline, "the site has stood still"
        return answer

    requests = [shop.order() for _ in range(48)]
    with shop.serving(has_address=False), ThreadPoolExecutor(8) as clients:
        answers = list(clients.map(send, requests))
        refused = [request for request, answer in zip(requests, answers, strict=True) if answer.status != 201]
        assert {answer.status for answer in answers} - {201} == {503}
        assert all("Retry-After" in answer.headers for answer in answers if answer.status == 503)
        assert not any(shop.runs()[request.body["reference"]] for request in refused)
        assert "SECOND_CONNECTION" in shop.api.log()
        assert {shop.send(request).status for request in refused} == {201}
    assert [effects(request) for request in requests] == [1] * 48


def test_with_a_second_pool_of_one_all_requests_succeed(shop):
    requests = [shop.order() for _ in range(48)]
    with shop.serving(has_address=True), ThreadPoolExecutor(8) as clients:
        assert [answer.status for answer in clients.map(shop.send, requests)] == [201] * 48
    assert [effects(request) for request in requests] == [1] * 48


def test_no_second_connection_outlives_its_request_under_uvicorn(committed_on_server, tmp_path):
    environment = {
        "ROOT_URLCONF": "tests.support.sites.second_connection_urls",
        "FILE_OF_RUNS": str(tmp_path / "runs"),
        "ATOMIC_REQUESTS": "true",
        "CONN_MAX_AGE": "60",
    }
    payer = Payer()
    with served(environment, server=AsgiServer) as api:
        for _ in range(10):
            assert call(api.address, payer.deposit(IdempotencyMode.AT_MOST_ONCE), token=payer.token).status == 201
        # Django's own connections stay until they are collected, but a claim is not their last statement.
        eventually(lambda: not sessions("idempotency_claim"), "the second connections are closed", within=10)


def test_kills_and_restarts_on_both_addresses_double_nothing(shop):
    def buy():
        while not is_over.is_set():
            request = shop.order()
            while (answer := shop.send(request)).status != 201 and b"interrupted" not in answer.body:
                failures.append(answer.status)
                assert monotonic() < deadline, answer
                sleep(0.1)
            ended.append((request, answer))

    def kill_worker():
        os.kill(shop.api.workers()[-1], signal.SIGKILL)

    def end_sessions():
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
                "WHERE datname = current_database() AND pid <> pg_backend_pid() AND backend_type = 'client backend'"
            )

    is_over, ended, failures, deadline = Event(), [], [], monotonic() + 120
    with shop.serving(has_address=True, max_age=600), ThreadPoolExecutor(8) as clients:
        buyers = [clients.submit(buy) for _ in range(8)]
        try:
            for fault in (shop.first.restart, shop.second.restart, end_sessions, kill_worker) * 3:
                enough = len(ended) + 10
                eventually(lambda enough=enough: len(ended) >= enough, "requests are answered again")
                fault()
        finally:
            is_over.set()
        for buyer in buyers:
            buyer.result()
        retries = [shop.send(request) for request, _ in ended]
    assert failures, "no fault has met a request"
    runs = shop.runs()
    assert set(runs.values()) == {1}
    for (request, answer), retry in zip(ended, retries, strict=True):
        assert effects(request) in ({1} if answer.status == 201 else {0, 1})
        if answer.status == retry.status == 201:
            assert retry.body == answer.body
