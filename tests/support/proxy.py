"""A TCP proxy on loopback that can be slow, and can lose an answer."""

import queue
import socket
import socketserver
import threading
import time
from contextlib import suppress

from support.harness import HOST, free_ports


class Proxy(socketserver.ThreadingTCPServer):
    """Forwards to the port `target` until its `with` block ends. `round_trip`, in seconds, can change at any time.

    A tunnel is an HTTP proxy: it takes every `CONNECT` to `target`, whichever host that names.
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target, round_trip=0, is_tunnel=False):
        self.port = free_ports(1)[0]
        super().__init__((HOST, self.port), None)
        self.address = f"localhost:{self.port}"
        self.target = target
        self.round_trip = round_trip
        self.is_tunnel = is_tunnel
        self.losses = threading.Semaphore(0)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def lose_an_answer(self):
        """Breaks the next connection on which the target answers, before the answer arrives."""
        self.losses.release()

    def finish_request(self, caller, _):
        # TCP's own handshake.
        time.sleep(self.round_trip)
        with suppress(OSError), socket.create_connection((HOST, self.target)) as target:
            if self.is_tunnel:
                with caller.makefile("rb") as request:
                    while request.readline().strip():
                        pass
                caller.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            threading.Thread(target=self.carry, args=(caller, target, False), daemon=True).start()
            self.carry(target, caller, True)

    def carry(self, source, sink, is_answer):
        in_transit = queue.SimpleQueue()

        def receive():
            with suppress(OSError):
                while (data := source.recv(1 << 16)) and not (is_answer and self.losses.acquire(blocking=False)):
                    in_transit.put((time.monotonic() + self.round_trip / 2, data))
            in_transit.put(None)

        threading.Thread(target=receive, daemon=True).start()
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for arrival, data in iter(in_transit.get, None):
                time.sleep(max(0, arrival - time.monotonic()))
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)
