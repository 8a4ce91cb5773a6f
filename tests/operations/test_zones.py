"""Zones: the checks of `doctor`, the preferred zone, and stale reads from a learner."""

import http.client

import pytest

from support.case import Case
from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, HOST, free_ports, run, wait_for


class Zones(Case):
    def start_in(self, *zones, flags=(), joining=0):
        """Starts a node in each zone. The last `joining` nodes are added as learners."""
        cluster = self.new_cluster(*flags, count=len(zones) - joining)
        learners = {port: cluster.add(port, "--join") for port in free_ports(joining)}
        self.nodes = cluster.nodes
        for node, zone in zip(self.nodes, zones, strict=True):
            node.arguments += ["--zone", zone] if zone else []
            node.start(BINARY)
        self.node = self.nodes[0]
        self.node.wait_until_ready()
        for port, node in learners.items():
            self.cli("cluster", "add", "--learner", str(node.number), f"{HOST}:{port}")
        wait_for("the zones", lambda: tuple(node.get("zone") for node in self.cluster()["nodes"]) == zones)

    def cluster(self):
        return self.node.get("/v1/cluster")

    def wait_for_leader(self, *among):
        wait_for(f"a leader among {among}", lambda: self.cluster().get("leader") in among)

    def test_doctor_warns_when_one_zone_has_the_majority(self):
        self.start_in("east", "east", "west", "west", joining=1)
        printed = self.doctor()
        self.assertIn("the loss of zone east would take the majority: it has 2 of the 3 voters", printed)
        self.assertNotIn("zone west", printed)
        self.assertRegex(self.cli("cluster", "status"), r"ZONE\n.*east\n.*east\n.*west\n.*learner.*west")

    @pytest.mark.long
    def test_doctor_warns_of_a_voter_without_a_zone_and_of_an_empty_preferred_zone(self):
        self.start_in("east", "west", None, flags=["--preferred-zone", "north"])
        printed = self.doctor()
        self.assertRegex(printed, "3.*has no zone")
        self.assertIn("the preferred zone north has no voter", printed)
        self.assertNotIn("majority", printed)

    def test_leadership_returns_to_the_preferred_zone(self):
        self.start_in("east", "north", "west", flags=["--preferred-zone", "west"])
        self.assertEqual(self.cluster()["preferred_zone"], "west")
        self.wait_for_leader(3)
        self.assertNotRegex(self.doctor(), "loss of zone|no zone|no voter")
        self.nodes[2].kill()
        self.wait_for_leader(1, 2)
        self.put("tick", schedules=[{"every": "1s"}], overlap="allow")
        wait_for("runs without the preferred zone", lambda: len(self.runs("tick")) >= 4)
        self.assertIn(self.cluster()["leader"], (1, 2))
        self.nodes[2].start(BINARY)
        self.wait_for_leader(3)

    def staleness(self, node, query="?consistency=stale"):
        """Reads the task `t`, and returns the header as a number."""
        connection = http.client.HTTPConnection(HOST, node.port, timeout=DEADLINE_SECONDS)
        try:
            connection.request("GET", f"{DEFAULT}/tasks/t{query}", headers={"authorization": f"Bearer {self.token}"})
            response = connection.getresponse()
            self.assertEqual(response.status, 200, response.read())
            return (header := response.getheader("Campanile-Staleness-Ms")) and int(header)
        finally:
            connection.close()

    def test_staleness_grows_while_a_learner_is_cut_off(self):
        self.start_in("east", "west", joining=1)
        voter, learner = self.nodes
        self.put("t")
        learner.wait_until_ready()
        self.assertIsNone(self.staleness(learner, ""))
        wait_for("a fresh read", lambda: self.staleness(learner) < 1000)
        voter.kill()
        wait_for("a stale read", lambda: self.staleness(learner) > 3000)
        self.assertLessEqual(self.staleness(learner), self.staleness(learner))
        voter.start(BINARY)
        wait_for("a fresh read again", lambda: self.staleness(learner) < 1000)

    def test_an_invalid_zone_is_rejected(self):
        api, peer = (f"{HOST}:{port}" for port in free_ports(2))
        serve = ["serve", "--node", "1", "--data", "data", "--listen", api, "--cluster", f"1={peer}"]
        for flag in ("--zone", "--preferred-zone"):
            result = run(BINARY, [*serve, flag, "eu west"], cwd=self.directory)
            self.assertEqual(result.returncode, 2)
            self.assertRegex(result.stderr, "zone.* letters, digits")
