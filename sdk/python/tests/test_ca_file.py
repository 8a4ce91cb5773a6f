"""Both clients against a server whose CA changes."""

import asyncio
import contextlib
import http.server
import os
import ssl
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock

from campanile import AsyncClient, Client, UnreachableError
from support.harness import BINARY, HOST, run


class Handler(http.server.BaseHTTPRequestHandler):
    """Closes each connection after one response."""

    def do_GET(self):
        self.wfile.write(b'HTTP/1.0 200 OK\r\nContent-Length: 12\r\n\r\n{"items":[]}')


class Server(http.server.HTTPServer):
    def get_request(self):
        connection, address = super().get_request()
        return self.context.wrap_socket(connection, server_side=True), address


class Blocking(unittest.TestCase):
    def connect(self, url, ca):
        return self.enterContext(Client(url, ca=ca, token="", proxy="")).list_tasks

    def test_a_client_follows_its_ca_file(self):
        self.enterContext(mock.patch("campanile._failover.BACK_OFFS", 0))
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

        def make_ca(name):
            keys = directory / name
            run(BINARY, ["init", str(keys), "--cluster", f"1={HOST}:7801"]).check_returncode()
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(keys / "node-1/node.pem", keys / "node-1/node.key")
            return (keys / "ca.pem").read_text(), context

        (old_ca, old_node) = make_ca("old")
        (new_ca, new_node) = make_ca("new")
        server = self.enterContext(Server((HOST, 0), Handler))
        server.context = old_node
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.shutdown)
        url = f"https://{HOST}:{server.server_port}"
        file = directory / "ca.pem"
        file.write_text(old_ca)
        with contextlib.chdir(directory):
            call = self.connect(url, "ca.pem")
        call()

        file.write_text(old_ca + new_ca)
        server.context = new_node
        call()
        for invalid in ("", new_ca[:100]):
            file.write_text(invalid)
            call()
        file.unlink()
        call()

        file.write_text(new_ca)
        call()
        server.context = old_node
        self.assertRaisesRegex(UnreachableError, "CERTIFICATE_VERIFY_FAILED", call)

        # A second read of the pipe would never end.
        file.unlink()
        os.mkfifo(file)
        threading.Thread(target=file.write_text, args=(old_ca,), daemon=True).start()
        self.connect(url, file)()


class Asyncio(Blocking):
    def connect(self, url, ca):
        runner = self.enterContext(asyncio.Runner())
        client = AsyncClient(url, ca=ca, token="", proxy="")
        self.addCleanup(lambda: runner.run(client.close()))
        return lambda: runner.run(client.list_tasks())
