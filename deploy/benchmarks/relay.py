"""A TCP relay on loopback that simulates a slow network in front of an object store.

It delays requests, counts bytes, limits their rate, and can simulate an outage of the store.
"""

import contextlib
import math
import os
import socket
import threading
import time
from urllib.parse import urlsplit

CHUNK_BYTES = 1 << 16


class Pacer:
    """Limits the rate of one direction of a connection. Idle time allows only a short burst."""

    MAX_BURST_S = 0.02

    def __init__(self, bytes_per_second: float) -> None:
        self.bytes_per_second = bytes_per_second
        self.free_at = 0.0

    def wait(self, count: int) -> None:
        now = time.monotonic()
        # `free_at` is when all bytes so far would have been sent at the limited rate.
        self.free_at = max(self.free_at, now - self.MAX_BURST_S) + count / self.bytes_per_second
        if self.free_at > now:
            time.sleep(self.free_at - now)


class Relay:
    def __init__(self, store_url: str, delay_s: float, bytes_per_second: float = math.inf) -> None:
        store = urlsplit(store_url)
        self.store = (store.hostname, store.port or 80)
        self.delay_s = delay_s
        self.bytes_per_second = bytes_per_second
        self.request_bytes = 0
        self.response_bytes = 0
        self.is_cut = False
        self.lock = threading.Lock()
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            threading.Thread(target=self.forward_requests, args=(client,), daemon=True).start()

    def forward_requests(self, client: socket.socket) -> None:
        with client, socket.create_connection(self.store) as store:
            for end in (client, store):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(
                target=self.forward_responses, args=(store, client), daemon=True
            )
            responses.start()
            # The handshake of a new connection takes a round trip too.
            time.sleep(self.delay_s)
            pacer = Pacer(self.bytes_per_second)
            with contextlib.suppress(OSError):
                while (request := client.recv(CHUNK_BYTES)) and not self.is_cut:
                    time.sleep(self.delay_s)
                    pacer.wait(len(request))
                    store.sendall(request)
                    with self.lock:
                        self.request_bytes += len(request)
            with contextlib.suppress(OSError):
                store.shutdown(socket.SHUT_RDWR)
            responses.join()

    def forward_responses(self, store: socket.socket, client: socket.socket) -> None:
        """Moves the bytes within the kernel, to take little CPU time from the programs being
        measured.
        """
        reader, writer = os.pipe()
        pacer = Pacer(self.bytes_per_second)
        with contextlib.suppress(OSError):
            # `splice` needs a pipe at one end, so the bytes go from the store through one to the
            # client.
            while count := os.splice(store.fileno(), writer, CHUNK_BYTES):
                pacer.wait(count)
                with self.lock:
                    self.response_bytes += count
                while count:
                    count -= os.splice(reader, client.fileno(), count)
            client.shutdown(socket.SHUT_RDWR)
        os.close(reader)
        os.close(writer)
