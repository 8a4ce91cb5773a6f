"""Benchmarks in a rough world, which `make bench-rough` runs. They print their figures, and judge none."""

import http.client
import json
import os
import re
import signal
import statistics
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

from support import programs
from support.harness import BINARY, DEFAULT, HOST, free_ports, wait_for
from support.name_server import NameServers, needs_name_server
from support.rough import RoughCase

ROUND_TRIP = 0.05
KILLS = 5
SUBMITS = 100


def post(port, path, body, headers=None, timeout=30):
    """Returns the answer, or `None` if the request has failed."""
    with suppress(OSError, http.client.HTTPException), closing(http.client.HTTPConnection(HOST, port, timeout)) as link:
        link.request("POST", path, json.dumps(body), {"content-type": "application/json", **(headers or {})})
        response = link.getresponse()
        return json.load(response) if response.status < 300 else None


def seconds_until(write):
    """Returns the time until a write succeeds. One starts every 100 ms, so that a lost one holds up no other."""
    start = time.monotonic()
    done = threading.Event()
    while True:
        threading.Thread(target=lambda: write() and done.set(), daemon=True).start()
        if done.wait(0.1):
            return time.monotonic() - start


def report(row, seconds):
    print(f"\n{row}: median {statistics.median(seconds) * 1000:.0f} ms, longest {max(seconds) * 1000:.0f} ms")


@contextmanager
def throttled(nodes):
    """Stops each node for 85 of every 100 ms, at different times."""
    ended = threading.Event()

    def throttle(node):
        time.sleep(0.033 * node.number)
        while not ended.is_set():
            for order, seconds in [(signal.SIGSTOP, 0.085), (signal.SIGCONT, 0.015)]:
                if process := node.process:
                    process.send_signal(order)
                time.sleep(seconds)

    with ThreadPoolExecutor(len(nodes)) as pool:
        pool.map(throttle, nodes)
        try:
            yield
        finally:
            ended.set()


class Rough(RoughCase):
    def submit(self, node):
        return post(node.port, f"{DEFAULT}/tasks/t/trigger", {}, {"authorization": f"Bearer {self.token}"})

    def failovers(self):
        self.put("t")
        leader = self.nodes[2]
        for _ in range(KILLS):
            self.lead(leader)
            wait_for("a write", lambda: self.submit(self.node))
            leader.kill()
            yield seconds_until(lambda: self.submit(self.node))
            leader.start(BINARY)
            leader.wait_until_ready()

    def test_distant(self):
        self.start_apart(ROUND_TRIP)
        report("distant_failover", list(self.failovers()))
        self.lead(self.node)
        report("distant_submit", [seconds_until(lambda: self.submit(self.node)) for _ in range(SUBMITS)])

    def test_near(self):
        self.start_apart(0)
        report("near_failover", list(self.failovers()))
        with throttled(self.nodes):
            report("throttled_failover", list(self.failovers()))

    def name_links(self):
        """Gives the links names that need a name server, and returns the servers."""
        new_link = self.new_link

        def new_named_link(round_trip):
            link = new_link(round_trip)
            link.address = f"link-{link.port}.test:{link.port}"
            return link

        self.new_link = new_named_link
        names = self.enterContext(NameServers(self.directory))
        popen = subprocess.Popen
        self.enterContext(
            patch("subprocess.Popen", lambda command, **options: popen(names.command(*command), **options))
        )
        return names

    @needs_name_server
    def test_silent_name_server(self):
        names = self.name_links()
        self.start_apart(0)
        names.silence_first()
        report("silent_dns_failover", list(self.failovers()))

    @needs_name_server
    def test_silent_name_server_etcd(self):
        # Its installation needs the real name servers.
        programs.require("etcd")
        names = self.name_links()
        self.measure_etcd(0, "silent_dns", names.silence_first)

    def test_distant_etcd(self):
        self.measure_etcd(ROUND_TRIP, "distant", lambda: None)

    def measure_etcd(self, round_trip, row, begin):
        links = dict(zip(free_ports(3), [self.new_link(round_trip) for _ in range(3)], strict=True))
        members = ",".join(f"{port}=http://{link.address}" for port, link in links.items())

        def start(port):
            api = f"http://{HOST}:{port}"
            arguments = f"""--name {port} --initial-cluster {members} --listen-client-urls {api}
                --advertise-client-urls {api} --listen-peer-urls http://{HOST}:{links[port].target}
                --initial-advertise-peer-urls http://{links[port].address}"""
            command = [programs.require("etcd"), *arguments.split()]
            process = self.enterContext(subprocess.Popen(command, cwd=self.directory, stderr=subprocess.DEVNULL))
            self.addCleanup(process.kill)
            return process

        def put(port):
            return seconds_until(lambda: post(port, "/v3/kv/put", {"key": "YQ==", "value": "Yg=="}))

        def leads(port):
            put(port)
            status = post(port, "/v3/maintenance/status", {})
            return status["leader"] == status["header"]["member_id"]

        processes = {port: start(port) for port in links}
        for port in links:
            put(port)
        begin()
        failovers = []
        for _ in range(KILLS):
            survivor, _, leader = sorted(links, key=leads)
            processes[leader].kill()
            failovers.append(put(survivor))
            processes[leader] = start(leader)
        report(f"{row}_failover of etcd", failovers)
        leader = max(links, key=leads)
        report(f"{row}_submit of etcd", [put(leader) for _ in range(SUBMITS)])

    def test_large_retry(self):
        self.start()
        self.put("t", retry={"max_attempts": 1})
        for _ in range(4000):
            self.node.trigger(DEFAULT, "t", os.urandom(100_000).hex())
            self.fail_next()
        self.cli("run", "retry", "--task", "t", "--yes")
        self.assertEqual(self.node.get("/v1/cluster")["live_runs"], 4000)
        peak = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.node.process.pid}/status").read_text())
        print(f"\nlarge_retry_rss: {int(peak[1]) // 1024} MiB")
