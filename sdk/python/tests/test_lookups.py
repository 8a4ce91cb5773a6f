"""Clients and workers whose endpoint is a name, while lookups are slow, fail or change."""

import asyncio
import socket
import time
from unittest import mock

from campanile import AsyncClient, UnreachableError
from campanile._transport import IdleConnections
from sdk_support import Case, wait
from support.harness import HOST, wait_for

URL = "http://node.test"

UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import campanile
app = campanile.App(name="test", queue="q")
stop = app.task("stop")(lambda: worker.drain() or "stopped")
app.sync()
run, worker = stop.enqueue(), app.worker()
worker.run()
print(run.result())
"""


class Lookups(Case):
    def setUp(self):
        super().setUp()
        self.ports = lambda: [self.node.port]
        real = socket.getaddrinfo

        def look_up(host, *arguments):
            ports = self.ports() if host == "node.test" else arguments[:1]
            return [found for port in ports for found in real(HOST, port, 0, socket.SOCK_STREAM)]

        self.enterContext(mock.patch("socket.getaddrinfo", look_up))

    def readers(self):
        """Returns a call of each kind of client, which opens a new connection each time."""
        plain = self.connect(URL)
        concurrent = AsyncClient(URL, **self.options)

        def read():
            with plain:
                return plain.list_tasks()["items"]

        async def read_async():
            async with concurrent:
                return (await concurrent.list_tasks())["items"]

        return read, lambda: asyncio.run(read_async())

    @mock.patch("campanile._failover.BACK_OFFS", 0)
    def test_the_last_addresses_serve_until_a_lookup_has_others(self):
        closed = self.enterContext(socket.socket())
        closed.bind((HOST, 0))
        other, _ = self.proxy(lambda *_: (200, {"items": ["moved"]}))
        failing = mock.Mock(side_effect=socket.gaierror("no such name"))
        never = self.gate()
        for read in self.readers():
            self.ports = failing
            self.assertRaisesRegex(UnreachableError, "no such name", read)
            self.ports = lambda: [closed.getsockname()[1], self.node.port]
            self.assertEqual(read(), [])
            self.ports = failing
            self.assertEqual(read(), [])
            self.ports = lambda: [int(other.rpartition(":")[2])]
            self.assertEqual(wait_for("the new address", read), ["moved"])
            self.ports = mock.Mock(side_effect=lambda: wait(never) or [])
            self.assertEqual([read(), read()], [["moved"]] * 2)
            self.assertLessEqual(self.ports.call_count, 1)

    @mock.patch("campanile._aiohttp.CONNECT_TIMEOUT", 0.3)
    @mock.patch("campanile._urllib3.CONNECT_TIMEOUT", 0.3)
    def test_a_lookup_may_take_longer_than_a_connect(self):
        self.ports = lambda: time.sleep(0.4) or [self.node.port]
        self.assertEqual([read() for read in self.readers()], [[], []])

    def test_a_connection_lasts_from_one_heartbeat_to_the_next(self):
        for is_repeatable in (True, False):
            idle = IdleConnections()
            connection = mock.Mock()
            with mock.patch("campanile._transport.time", monotonic=mock.Mock(side_effect=[0, 21])):
                idle.give_back(URL, connection, mock.Mock())
                self.assertIs(idle.take(URL, is_repeatable), connection if is_repeatable else None)

    def test_under_gevent(self):
        process = self.spawn("-c", UNDER_GEVENT, CAMPANILE_ENDPOINT=f"http://localhost:{self.node.port}")
        self.assertEqual(self.output(process), "stopped\n")
