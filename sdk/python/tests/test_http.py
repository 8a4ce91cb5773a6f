"""Both clients against servers that frame, cut and close their responses in the ways that proxies do."""

import asyncio
import gzip
import http.client
import socketserver
import subprocess
import sys
import threading
import unittest
from contextlib import suppress
from unittest.mock import Mock

from campanile import ApiError, AsyncClient, Client, OutcomeUnknownError
from campanile._transport import IdleConnections
from sdk_support import SDK, wait
from support.harness import HOST, environment

BODY = b'{"run":"r1"}'
OK = b"HTTP/1.1 202 Accepted\r\n"
PLAIN = OK + b"Content-Length: 12\r\n\r\n" + BODY
CHUNKED = OK + b'Transfer-Encoding: chunked\r\n\r\n2;a=b\r\n{"\r\nA\r\nrun":"r1"}\r\n0\r\nTrailer: 1\r\n\r\n'
ZIPPED = gzip.compress(BODY)
FRAMED = [
    PLAIN,
    CHUNKED,
    OK + b"Content-Encoding: gzip\r\nContent-Length: %d\r\n\r\n%b" % (len(ZIPPED), ZIPPED),
]
MALFORMED = [
    b"",
    b"SSH-2.0-OpenSSH\r\n\r\n",
    PLAIN[:-1],
    CHUNKED[:-20],
    OK + b"Content-Encoding: gzip\r\nContent-Length: 12\r\n\r\n" + BODY,
]
UNCLOSED = """
import asyncio, gc, sys, campanile
client = campanile.AsyncClient(sys.argv[1])
print([name for name in ("aiohttp", "urllib3") if name in sys.modules])
for _ in range(2):
    print(asyncio.run(client.trigger_task("a")))
    gc.collect()
"""


class Idle(unittest.TestCase):
    def test_a_request_without_a_response_discards_the_idle_connections_of_its_endpoint(self):
        idle = IdleConnections()
        connections = [Mock(), Mock(), Mock()]
        for endpoint, connection in zip("aab", connections, strict=True):
            idle.give_back(endpoint, connection, Mock())
        idle.give_back("a", Mock(), None)
        self.assertEqual([connection.close.called for connection in connections], [True, True, False])
        self.assertEqual([idle.take(endpoint, True) for endpoint in "ab"], [None, connections[2]])


class Blocking(unittest.TestCase):
    def connect(self, url, method="trigger_task", **options):
        """Returns a function that makes a write which cannot be repeated."""
        client = self.enterContext(Client(url, token="", **options))
        return lambda *body, **fields: getattr(client, method)("a", *body, **fields)

    def serve(self, response, requests_each=1, reads_body=True):
        """Returns a URL. `self.ports` has the client's port of each request. A response of None never comes."""
        ports = []
        closed = threading.Event()
        self.ports = ports
        self.closed = closed

        class Handler(socketserver.StreamRequestHandler):
            def handle(self):
                for _ in range(requests_each):
                    if self.rfile.readline():
                        length = int(http.client.parse_headers(self.rfile).get("content-length", 0))
                        self.rfile.read(length if reads_body else 0)
                        ports.append(self.client_address[1])
                        with suppress(OSError):
                            self.wfile.write(self.rfile.read() if response is None else response)

        class Server(socketserver.ThreadingTCPServer):
            daemon_threads = True

            def close_request(self, request):
                super().close_request(request)
                closed.set()

        server = self.enterContext(Server((HOST, 0), Handler))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.shutdown)
        return f"{HOST}:{server.server_address[1]}"

    def test_a_connection_is_used_again(self):
        for response in FRAMED:
            trigger = self.connect(self.serve(response, requests_each=2))
            self.assertEqual([trigger(), trigger({"payload": "x" * 5_000_000})], [{"run": "r1"}] * 2)
            self.assertEqual(self.ports[0], self.ports[1])

    def test_a_connection_that_the_server_has_closed_is_not_used_again(self):
        for response in (PLAIN, OK + b"\r\n" + BODY):
            trigger = self.connect(self.serve(response))
            trigger()
            wait(self.closed)
            self.assertEqual((trigger(), len(self.ports)), ({"run": "r1"}, 2))

    def test_after_a_malformed_response_the_outcome_is_unknown(self):
        for response in MALFORMED:
            with self.subTest(response):
                self.assertRaises(OutcomeUnknownError, self.connect(self.serve(response)))
                self.assertEqual(len(self.ports), 1)

    def test_the_library_does_not_repeat_a_deletion_whose_connection_closes(self):
        self.assertRaises(OutcomeUnknownError, self.connect(self.serve(b""), "delete_task"))
        self.assertEqual(len(self.ports), 1)

    def test_a_request_without_a_response_times_out_and_closes_its_connection(self):
        trigger = self.connect(self.serve(None), timeout=1)
        self.assertRaisesRegex(OutcomeUnknownError, "timed out", trigger)
        wait(self.closed)

    def test_a_redirect_is_not_followed(self):
        trigger = self.connect(self.serve(b"HTTP/1.1 307 Moved\r\nLocation: /b\r\nContent-Length: 0\r\n\r\n"))
        self.assertRaisesRegex(ApiError, "returned 307", trigger)
        self.assertEqual(len(self.ports), 1)

    def test_an_invalid_header_is_refused_before_the_request(self):
        trigger = self.connect(self.serve(PLAIN))
        for headers in ({"a": "1\r\nb: 2"}, {"a: 1\r\nb": "2"}, {"": "1"}):
            self.assertRaises(ValueError, trigger, headers=headers)
        self.assertEqual((trigger(headers={"a%s": "100%"}), len(self.ports)), ({"run": "r1"}, 1))

    def test_a_refusal_may_arrive_before_the_request_is_sent(self):
        url = self.serve(b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n", reads_body=False)
        self.assertRaisesRegex(ApiError, "returned 413", self.connect(url), {"payload": "x" * 20_000_000})


class Asyncio(Blocking):
    def connect(self, url, method="trigger_task", **options):
        """The loop does not run between the calls."""
        runner = self.enterContext(asyncio.Runner())
        client = AsyncClient(url, token="", **options)
        self.addCleanup(lambda: runner.run(client.close()))
        return lambda *body, **fields: runner.run(getattr(client, method)("a", *body, **fields))

    def test_a_client_that_is_never_closed_logs_nothing_and_imports_aiohttp_at_its_first_call(self):
        command = [sys.executable, "-c", UNCLOSED, self.serve(PLAIN, requests_each=2)]
        variables = environment() | {"PYTHONPATH": str(SDK / "src")}
        result = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        self.assertEqual((result.stdout, result.stderr), ("[]\n" + "{'run': 'r1'}\n" * 2, ""))
