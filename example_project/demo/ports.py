"""Ports for servers that must be told their port before they start, or that start again on the same one.

A port that was found by binding port 0 will not do. Until the server listens, the kernel may give it to anybody else,
even as the near end of a connection. A server that can open port 0 itself, or take an open socket, needs none of this.
"""

import atexit
import random
import socket
from contextlib import ExitStack, suppress

PORTS = range(20000, 32000)
"""Below the ports that the kernel hands out, which by default begin at 32768 on Linux, and at 49152 on macOS."""


def reserve_port() -> int:
    """Return a free TCP port of 127.0.0.1. No other call gets it, in any process, until this process has ended."""
    for port in random.sample(PORTS, len(PORTS)):
        with suppress(OSError), ExitStack() as stack, socket.socket() as probe:
            # The UDP port of the same number is the lock. It is in no server's way, and even SIGKILL releases it.
            lock = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            lock.bind(("127.0.0.1", port))
            probe.bind(("127.0.0.1", port))
            atexit.register(stack.pop_all().close)
            return port
    raise RuntimeError(f"No port from {PORTS[0]} to {PORTS[-1]} is free.")
