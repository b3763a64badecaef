"""A proxy on loopback in front of the benchmark's PostgreSQL, which counts round trips and can make them longer."""

import select
import socket
import socketserver
import threading
import time
from contextlib import suppress

from django.db import connection

from .database import url_with_port


class Proxy(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, delay=0.0):
        super().__init__(("127.0.0.1", 0), None)
        self.url = url_with_port(self.server_address[1])
        self._upstream = connection.settings_dict["HOST"], connection.settings_dict["PORT"]
        self._delay, self._round_trips = delay, 0
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *exc_info):
        self.shutdown()
        self.server_close()

    def count(self, work):
        """Return the round trips of all connections while ``work`` runs."""
        before = self._round_trips
        work()
        return self._round_trips - before

    def finish_request(self, client, address):
        with suppress(OSError), socket.create_connection(self._upstream) as server:
            for each in (client, server):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            last_source = server
            while data := (source := select.select([client, server], [], [])[0][0]).recv(65536):
                if source is server and last_source is client:
                    self._round_trips += 1
                elif source is client and last_source is server:
                    time.sleep(self._delay)
                (server if source is client else client).sendall(data)
                last_source = source
