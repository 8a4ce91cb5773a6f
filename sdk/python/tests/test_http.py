"""Both clients against servers that frame, cut and close their responses in the ways that proxies do."""

import asyncio
import gzip
import http.client
import socketserver
import threading
import unittest
from contextlib import suppress
from unittest.mock import Mock

from campanile import ApiError, AsyncClient, Client, OutcomeUnknownError
from campanile._connections import IdleConnections
from campanile._http import ResponseReader
from sdk_support import wait
from support.harness import HOST

BODY = b'{"run":"r1"}'
OK = b"HTTP/1.1 202 Accepted\r\n"
PLAIN = OK + b"Content-Length: 12\r\n\r\n" + BODY
CHUNKED = OK + b'Transfer-Encoding: chunked\r\n\r\n2;a=b\r\n{"\r\nA\r\nrun":"r1"}\r\n0\r\nTrailer: 1\r\n\r\n'
ZIPPED = gzip.compress(BODY)
FRAMED = [
    PLAIN,
    CHUNKED,
    b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + PLAIN,
    b"HTTP/1.1 202\ncontent-length:12\ncontent-length: 12\n\n" + BODY,
    OK + b"Content-Encoding: gzip\r\nContent-Length: %d\r\n\r\n%b" % (len(ZIPPED), ZIPPED),
]
MALFORMED = [
    b"",
    b"SSH-2.0-OpenSSH\r\n\r\n",
    PLAIN[:-1],
    CHUNKED[:-2],
    OK + b"Content-Length: 12\r\nContent-Length: 13\r\n\r\n" + BODY,
    OK + b"Content-Length: -1\r\n\r\n" + BODY,
    OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\n" + BODY + b"\r\n0\r\n\r\n",
    OK + b"Content-Encoding: gzip\r\nContent-Length: 12\r\n\r\n" + BODY,
]


class Reader(unittest.TestCase):
    def test_a_response_may_be_split_anywhere(self):
        for data in FRAMED:
            for split in range(1, len(data)):
                reader = ResponseReader()
                self.assertIsNone(reader.feed(data[:split]))
                response = reader.feed(data[split:])
                self.assertEqual((response.status, response.content, response.keeps_connection), (202, BODY, True))

    def test_a_connection_ends_after_surplus_bytes_or_if_the_server_says_so(self):
        for data in (PLAIN + b"x", PLAIN.replace(b"1.1", b"1.0"), PLAIN.replace(OK, OK + b"Connection: Close\r\n")):
            self.assertFalse(ResponseReader().feed(data).keeps_connection, data)

    def test_a_head_without_an_end_is_refused(self):
        self.assertRaisesRegex(ValueError, "too long", ResponseReader().feed, OK + b"a: b\r\n" * 20_000)


class Idle(unittest.TestCase):
    def test_a_request_without_a_response_discards_the_idle_connections_of_its_endpoint(self):
        idle, connections = IdleConnections(), [Mock(), Mock(), Mock()]
        for endpoint, connection in zip("aab", connections, strict=True):
            idle.give_back(endpoint, connection, ResponseReader().feed(PLAIN))
        idle.give_back("a", Mock(), None)
        self.assertEqual([connection.close.called for connection in connections], [True, True, False])
        self.assertEqual([idle.take(endpoint, True) for endpoint in "ab"], [None, connections[2]])


class Blocking(unittest.TestCase):
    def connect(self, url, **options):
        """Returns a function that makes a write which cannot be repeated."""
        client = self.enterContext(Client(url, token="", **options))
        return lambda *body, **fields: client.trigger_task("a", *body, **fields)

    def serve(self, response, requests_each=1, reads_body=True):
        """Returns a URL. `self.ports` has the client's port of each request. A response of None never comes."""
        ports, closed = [], threading.Event()
        self.ports, self.closed = ports, closed

        class Handler(socketserver.StreamRequestHandler):
            def handle(self):
                for _ in range(requests_each):
                    if self.rfile.readline():
                        length = int(http.client.parse_headers(self.rfile)["content-length"])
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
    def connect(self, url, **options):
        """The loop does not run between the calls."""
        runner, client = self.enterContext(asyncio.Runner()), AsyncClient(url, token="", **options)
        self.addCleanup(lambda: runner.run(client.close()))
        return lambda *body, **fields: runner.run(client.trigger_task("a", *body, **fields))
