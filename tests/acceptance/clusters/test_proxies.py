"""The configurations of the guide to proxies, in front of two servers whose workers are killed."""

import os
import shutil
import socket
import subprocess
from contextlib import closing
from http.client import HTTPConnection

import pytest
from django.contrib.auth.models import Group
from django.db import connection

from example_project.demo.ports import reserve_port
from tests.support.processes.servers import served
from tests.support.repository.recipes import find_recipe
from tests.support.timing.waiting import eventually

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def arrivals(tmp_path_factory):
    """A file with a line for each attempt, which names its server."""
    return tmp_path_factory.mktemp("proxies") / "arrivals"


@pytest.fixture(scope="module")
def upstreams(django_db_setup, arrivals):
    if connection.vendor == "sqlite":
        pytest.skip("SQLite has one writer")
    environment = {
        "ROOT_URLCONF": "tests.support.sites.dying_urls",
        "ARRIVALS": str(arrivals),
        "GUNICORN_CMD_ARGS": "--preload",  # A killed worker is replaced sooner.
    }
    with served(environment, workers=1) as one, served(environment, workers=1) as two:
        yield one.address[1], two.address[1]


def configure_nginx(folder):
    paths = "".join(f"{each}_temp_path {folder};" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    recipe = find_recipe("failover.md", "upstream", language="nginx")
    text = f"daemon off; master_process off; pid {folder}/pid; events {{}} http {{ access_log off; {paths} {recipe} }}"
    return text, ["-e", "stderr", "-c"]


def configure_haproxy(folder):
    return "global\n    maxconn 20\n" + find_recipe("failover.md", "retry-on", language="text"), ["-db", "-f"]


PROXIES = {"nginx": configure_nginx, "haproxy": configure_haproxy}


@pytest.fixture(params=PROXIES)
def proxy(request, committed_on_server, upstreams, arrivals, tmp_path):
    """The port of a new proxy, which has seen no server fail."""
    program = shutil.which(request.param, path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        (pytest.fail if os.environ.get("CI") == "true" else pytest.skip)(f"{request.param} is not installed")
    port = reserve_port()
    text, options = PROXIES[request.param](tmp_path)
    for printed, real in enumerate((port, *upstreams), 8000):
        text = text.replace(f":{printed}", f":{real}")
    (tmp_path / "conf").write_text(f"{text}\n")
    arrivals.write_text("")

    def listens():
        assert process.poll() is None, "the proxy has ended"
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([program, *options, tmp_path / "conf"]) as process:
        try:
            eventually(listens, "the proxy listens")
            yield port
        finally:
            process.kill()


def send(port, target, key, *, method="POST", body=b"night"):
    with closing(HTTPConnection("127.0.0.1", port, timeout=120)) as client:
        client.request(method, target, body, {} if key is None else {"Idempotency-Key": key})
        response = client.getresponse()
        return response.status, response.read().decode(), response.getheader("Idempotent-Replayed") == "true"


@pytest.mark.parametrize(
    ("method", "moment"), [("POST", "before-commit"), ("POST", "after-commit"), ("PATCH", "after-commit")]
)
def test_a_request_with_a_key_is_resent_to_the_other_server_and_acts_once(proxy, arrivals, method, moment):
    answer = send(proxy, f"/api/?die={moment}", "order-1", method=method)
    assert answer == (201, Group.objects.get().name, moment == "after-commit")
    assert answer[1].startswith("night")
    first, second = arrivals.read_text().split()
    assert first != second


@pytest.mark.parametrize(("path", "key"), [("/api/", None), ("/api/", ""), ("/other/", "order-1")])
def test_a_post_without_a_key_or_to_another_path_is_not_resent(proxy, arrivals, path, key):
    assert send(proxy, f"{path}?die=after-commit", key)[0] == 502
    assert len(arrivals.read_text().split()) == 1


@pytest.mark.parametrize("proxy", ["haproxy"], indirect=True)
def test_haproxy_does_not_resend_what_exceeds_its_buffer(proxy, arrivals):
    assert send(proxy, "/api/?die=after-commit", "order-1", body=b"x" * 50_000)[0] == 502
    assert len(arrivals.read_text().split()) == Group.objects.count() == 1


@pytest.mark.parametrize("proxy", ["nginx"], indirect=True)
def test_nginx_resends_a_put_even_without_a_key(proxy):
    assert send(proxy, "/api/?die=after-commit", None, method="PUT")[0] == 201
    assert Group.objects.count() == 2
