"""Nodes with default settings that are far apart, or have slow disks."""

import copy

import pytest

from support.harness import BINARY, DEFAULT, HOST, run, wait_for
from support.proxy import Proxy
from support.rough import RoughCase, slow_disk


class Distance(RoughCase):
    def assert_serves(self, nodes):
        for node in nodes:
            node.wait_for_run(DEFAULT, node.trigger(DEFAULT, "t"), "succeeded")

    def test_from_a_cold_start_with_tls_through_a_death_a_transfer_and_a_join(self):
        members = ",".join(f"{number}=127.0.0.{number}:7801" for number in range(1, 5))
        self.assertEqual(run(BINARY, ["init", "keys", "--cluster", members], cwd=self.directory).returncode, 0)

        def tls(number):
            files = f"keys/node-{number}"
            return [f"--peer-cert={files}/node.pem", f"--peer-key={files}/node.key", f"--peer-ca={files}/ca.pem"]

        self.start_apart(0.15, tls)
        self.put("t", {"http": self.receiver()[0]})
        self.lead(self.nodes[2])
        self.nodes[2].kill()
        self.assert_serves(self.nodes[:2])
        self.wait_for_doctor("does not answer")
        self.nodes[2].start(BINARY)
        self.lead(self.nodes[2])
        self.join()
        self.assert_serves(self.nodes)

    def test_too_far_is_named_and_passes(self):
        self.start_apart(0.035)
        self.put("t", {"http": self.receiver()[0]})
        for node in self.nodes:
            node.link.round_trip = 0.6
        self.wait_for_doctor("a round trip to node", "--election-max")
        self.assertIn("--election-max", "".join(node.log.read_text() for node in self.nodes))
        for node in self.nodes:
            node.link.round_trip = 0.045
        self.assert_serves(self.nodes)
        self.wait_for_doctor(status=0)

    def test_slow_disks_and_a_lost_answer(self):
        with slow_disk(0.1, self.directory):
            self.start_apart(0.045)
        self.put("t")
        self.lead(self.nodes[2])
        self.nodes[2].kill()
        first = self.node.trigger(DEFAULT, "t")
        link = self.enterContext(Proxy(self.node.port))
        distant = copy.copy(self.node)
        distant.port = link.port
        link.lose_an_answer()
        second = distant.trigger(DEFAULT, "t")
        self.assertFalse(link.losses.acquire(blocking=False), "an answer was lost")
        self.assertCountEqual([one["id"] for one in self.runs("t")], [first, second])

    @pytest.mark.long
    def test_new_addresses_are_not_ignored_in_silence(self):
        self.start_apart(0)
        links = [self.new_link(0) for _ in self.nodes]
        moved = ",".join(f"{number}={link.address}" for number, link in enumerate(links, 1))
        for node in self.nodes:
            node.kill()
        for node, link in zip(self.nodes, links, strict=True):
            node.arguments[node.arguments.index(self.members)] = moved
            node.arguments[-1] = f"{HOST}:{link.target}"
            node.start(BINARY)
        wait_for("the warning", lambda: "--cluster is ignored" in self.node.log.read_text())
        self.wait_for_doctor(self.members, "campanile restore", "is not ready", "were not checked")
