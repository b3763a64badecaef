"""A proxy on loopback that cuts its clients off from a broker, which itself keeps running."""

import select
import socket
import socketserver
import threading
import time
from contextlib import suppress
from urllib.parse import urlsplit


class BrokerProxy(socketserver.ThreadingTCPServer):
    fault = None
    """From the first task on, "down" closes each connection, "hangs" swallows what is sent, and "pauses" delays it."""

    def __init__(self, url):
        super().__init__(("127.0.0.1", 0), None)
        parts = urlsplit(url)
        self.upstream = parts.hostname, parts.port or {"amqp": 5672, "redis": 6379}[parts.scheme]
        self.url = url.replace(parts.netloc.rpartition("@")[2], f"127.0.0.1:{self.server_address[1]}")
        self.has_seen_task = self.is_closed = False
        self._clients = []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *exc_info):
        self.is_closed = True
        self.shutdown()
        self.server_close()

    def close_connections(self):
        """As a broker does with idle ones. New connections still work."""
        for client in self._clients:
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def finish_request(self, client, address):
        self._clients.append(client)
        with suppress(OSError), socket.create_connection(self.upstream) as broker:
            while not self.is_closed:
                for source in select.select([client, broker], [], [], 0.05)[0]:
                    data = source.recv(65536)
                    self.has_seen_task |= b"staged_id" in data
                    while (fault := self.has_seen_task and self.fault) == "pauses" and not self.is_closed:
                        time.sleep(0.005)
                    if not data or fault == "down":
                        return
                    if not fault:
                        (broker if source is client else client).sendall(data)
