"""A rough world for real nodes: host names, slow links that can lose an answer, and slow disks."""

import json
import os
import queue
import socket
import socketserver
import subprocess
import threading
import time
from contextlib import contextmanager, suppress
from unittest.mock import patch

from support.case import Case
from support.harness import BINARY, HOST, KEY_ARGUMENTS, free_ports, highest_level, run, wait_for

SLOW_SYNC = """
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int file) {
    usleep(MICROSECONDS);
    return syscall(SYS_fdatasync, file);
}
"""


@contextmanager
def slow_disk(seconds, scratch):
    """Programs that start meanwhile take this much longer for each sync. It needs a C compiler."""
    library = str(scratch / "sync.so")
    command = ["cc", "-shared", "-fPIC", f"-DMICROSECONDS={int(seconds * 1e6)}", "-xc", "-", "-o", library]
    subprocess.run(command, input=SLOW_SYNC, text=True, check=True)
    with patch.dict(os.environ, LD_PRELOAD=library):
        yield


class Link(socketserver.ThreadingTCPServer):
    """A proxy in front of a port. `round_trip`, in seconds, can be changed at any time."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target, round_trip=0):
        self.port = free_ports(1)[0]
        super().__init__((HOST, self.port), None)
        self.address = f"localhost:{self.port}"
        self.target = target
        self.round_trip = round_trip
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


class RoughCase(Case):
    """Nodes that reach each other by name, each through its `link`."""

    def start_apart(self, round_trip, flags=lambda number: ()):
        """Starts three nodes. `flags` gives more arguments for each."""
        self.flags = flags
        self.nodes = []
        links = [self.new_link(round_trip) for _ in range(3)]
        self.members = ",".join(f"{number}={link.address}" for number, link in enumerate(links, 1))
        for link in links:
            self.spawn_behind(link)
        self.node = self.nodes[0]
        for node in self.nodes:
            node.wait_until_ready()
        wait_for("the newest level", lambda: self.node.get("/v1/cluster")["level"] == highest_level(BINARY))

    def new_link(self, round_trip):
        return self.enterContext(Link(free_ports(1)[0], round_trip))

    def spawn_behind(self, link, *more):
        number = len(self.nodes) + 1
        own = ["--node", str(number), "--data", f"data{number}", "--cluster", self.members, *KEY_ARGUMENTS]
        node = self.spawn([*own, *self.flags(number), *more], [free_ports(1)[0], link.target])
        node.number = number
        node.link = link
        node.data = self.directory / f"data{number}"
        self.nodes.append(node)
        return node

    def join(self):
        """Starts another node, and makes it a voter."""
        node = self.spawn_behind(self.new_link(self.node.link.round_trip), "--join")

        def is_voter():
            self.node.send("POST", "/v1/cluster/nodes", {"id": node.number, "peer": node.link.address})
            members = self.node.get("/v1/cluster")["nodes"]
            return any(member["id"] == node.number and member["role"] != "learner" for member in members)

        wait_for("the new voter", is_voter)
        node.wait_until_ready()
        return node

    def restart(self, node, arguments):
        node.kill()
        node.arguments = arguments
        node.start(BINARY)
        node.wait_until_ready()

    def restore(self, *options):
        """Restores all nodes from the first one's directory, starts them, and returns the report."""
        for node in self.nodes:
            node.kill()
            node.data.rename(node.data.with_suffix(".old"))
        reports = []
        for node in self.nodes:
            own = ["--data", str(node.data), "--node", str(node.number), "--cluster", self.members]
            result = run(BINARY, ["restore", str(self.node.data.with_suffix(".old")), *own, "--json", *options])
            self.assertEqual(result.returncode, 0, result.stderr)
            reports.append(json.loads(result.stdout.replace(f"{node.data} ", "DATA ")))
            node.start(BINARY)
        self.assertEqual(reports, reports[:1] * len(reports))
        for node in self.nodes:
            node.wait_until_ready()
        return reports[0]

    def lead(self, node):
        def leads():
            self.node.send("POST", "/v1/cluster/leader", {"to": node.number})
            return node.get("/v1/cluster").get("leader") == node.number

        wait_for(f"node {node.number} to lead", leads)

    def wait_for_doctor(self, *texts, status=1):
        """Waits until `doctor` exits with this status and prints all the texts, and returns what it has printed."""
        last = []

        def has_found():
            result = run(BINARY, ["-e", f"{HOST}:{self.node.port}", "--token", self.token, "doctor"])
            last[:] = [result.stdout + result.stderr]
            return result.returncode == status and all(text in result.stdout for text in texts) and result.stdout

        try:
            return wait_for(f"doctor to say {texts}", has_found)
        finally:
            print(*last)
