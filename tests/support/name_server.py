"""Two name servers on loopback, of which the first can fall silent. Programs use them through their own resolv.conf."""

import os
import random
import socket
import socketserver
import struct
import subprocess
import threading
import unittest
from contextlib import ExitStack

from support.harness import HOST

needs_name_server = unittest.skipUnless(
    os.geteuid() == 0 and subprocess.run(["unshare", "--mount", "true"], check=False).returncode == 0,
    "only root can give a program other name servers",
)
ADDRESS_RECORD = 1


class Server(socketserver.UDPServer):
    """Answers every name with the loopback address."""

    is_silent = False

    def finish_request(self, request, caller):
        query, link = request
        if self.is_silent:
            return
        question = query[12 : query.index(0, 12) + 5]
        has_answer = int.from_bytes(question[-4:-2]) == ADDRESS_RECORD
        head = query[:2] + struct.pack("!5H", 0x8180, 1, has_answer, 0, 0)
        answer = struct.pack("!3HIH", 0xC00C, ADDRESS_RECORD, 1, 0, 4) + socket.inet_aton(HOST)
        link.sendto(head + question + (answer if has_answer else b""), caller)


class NameServers(ExitStack):
    def __init__(self, directory):
        super().__init__()
        # Their port is fixed, so each test takes other loopback addresses.
        network = f"127.53.{random.SystemRandom().randrange(256)}"
        hosts = [f"{network}.{number}" for number in random.SystemRandom().sample(range(1, 255), 2)]
        self.first, second = (self.enter_context(Server((host, 53), None)) for host in hosts)
        for server in (self.first, second):
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
            self.callback(server.shutdown)
        self.file = directory / "resolv.conf"
        self.file.write_text("".join(f"nameserver {host}\n" for host in hosts))

    def silence_first(self):
        """From now on, every lookup takes five seconds."""
        self.first.is_silent = True

    def command(self, *command):
        """Returns a command line that runs `command` with these name servers."""
        script = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
        return ["unshare", "--mount", "sh", "-c", script, str(self.file), *map(str, command)]
