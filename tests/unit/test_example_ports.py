"""A reserved port belongs to its server, also before that starts and while it is down."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from example_project.demo import ports
from example_project.demo.ports import reserve_port
from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.wide

RESERVE_ONE = """
import sys
from example_project.demo import ports
ports.PORTS = [int(sys.argv[1])]
ports.reserve_port()
"""


def test_the_kernel_gives_a_reserved_port_to_nobody():
    setting = Path("/proc/sys/net/ipv4/ip_local_port_range")
    if not setting.exists():
        pytest.skip("only Linux has this file")
    first, last = map(int, setting.read_text().split())
    assert reserve_port() in ports.PORTS
    assert not any(first <= port <= last for port in ports.PORTS)


def test_a_port_is_reserved_once(monkeypatch):
    monkeypatch.setattr(ports, "PORTS", [reserve_port()])
    with pytest.raises(RuntimeError, match="No port"):
        reserve_port()


def test_no_other_process_gets_the_port_before_its_server_starts_or_starts_again():
    port = reserve_port()
    rival = [sys.executable, "-c", RESERVE_ONE, str(port)]
    for _ in range(2):
        assert "No port" in subprocess.run(rival, cwd=ROOT, capture_output=True, text=True, check=False).stderr
        socket.create_server(("127.0.0.1", port)).close()


def test_a_port_on_which_another_program_listens_is_passed_over(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as other:
        monkeypatch.setattr(ports, "PORTS", [other.getsockname()[1]])
        with pytest.raises(RuntimeError, match="No port"):
            reserve_port()
