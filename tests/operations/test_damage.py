"""A bad sector stays on its node, and the node comes back from its peers."""

import os
import shutil
from contextlib import suppress

import pytest

from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, HOST, Unavailable, wait_for
from support.rough import RoughCase

JOBS = 100


def flip_a_bit(file):
    with file.open("r+b") as opened:
        opened.seek(file.stat().st_size // 3)
        byte = opened.read(1)[0]
        opened.seek(-1, os.SEEK_CUR)
        opened.write(bytes([byte ^ 1]))


def largest(directory, pattern):
    return max(directory.rglob(pattern), key=lambda file: file.stat().st_size)


class Damage(RoughCase):
    def fill(self):
        """Returns the payloads of jobs by their ids. The start of the log is gone, so a new node needs a snapshot."""
        self.start_apart(0, lambda _: ["--snapshot-log-bytes", "4MiB"])
        self.put("t", retry={"max_attempts": 1})
        jobs = {}

        def grow():
            for _ in range(5):
                payload = os.urandom(40_000).hex()
                jobs[self.node.trigger(DEFAULT, "t", payload)] = payload
            return len(jobs) >= JOBS and all(node.metric("campanile_purged_index") for node in self.nodes)

        # A node purges only what later entries have pushed out.
        wait_for("a purge", grow)
        return jobs

    def stop_when_current(self):
        """A read first waits for every acknowledged write."""
        self.node.get(f"{DEFAULT}/queues")
        self.node.stop()

    def assert_stops(self, node, text):
        self.assertNotEqual(node.process.wait(DEADLINE_SECONDS), 0)
        self.assertIn(text, node.log.read_text()[-3000:])

    def assert_has(self, node, jobs):
        self.assertEqual({job: node.get(f"{DEFAULT}/runs/{job}")["payload"] for job in jobs}, jobs)

    def test_a_leader_sends_no_damage_remembers_it_and_is_repaired(self):
        jobs = self.fill()
        damaged = self.nodes[2]
        self.lead(damaged)
        file = largest(damaged.data / "state", "*.sst")
        flip_a_bit(file)
        self.assert_has(self.join(), jobs)
        # On a busy machine another node may have taken over, and sent the snapshot.
        with suppress(Unavailable):
            damaged.send("GET", "/v1/cluster/digest")
        self.assert_stops(damaged, file.name)
        damaged.start(BINARY)
        self.assert_stops(damaged, "campanile data repair")
        self.wait_for_doctor("does not answer")
        self.assertIn(str(file), self.cli("data", "check", str(damaged.data), status=1))

        jobs[self.node.trigger(DEFAULT, "t", "meanwhile")] = "meanwhile"
        self.cli("data", "repair", str(damaged.data))
        damaged.start(BINARY)
        damaged.wait_until_ready()
        self.lead(damaged)
        self.assert_has(damaged, jobs)
        self.assertIn("a node is running", self.cli("data", "check", str(damaged.data), status=1))
        damaged.kill()
        self.assertIn("matches its checksum", self.cli("data", "check", str(damaged.data)))

    def test_without_a_majority(self):
        self.fill()
        for node in self.nodes:
            node.kill()
        file = largest(self.node.data / "state", "*.sst")
        flip_a_bit(file)
        new = self.directory / "new"
        restore = ["restore", str(self.node.data), "--data", str(new), "--node", "1", "--cluster", f"1={HOST}:7801"]
        self.assertIn(str(file), self.cli(*restore, status=1))
        self.assertFalse(new.exists())

        self.cli("data", "repair", str(self.node.data))
        self.node.start(BINARY)
        self.assert_stops(self.node, "no node has sent a copy")
        self.assertTrue(file.exists(), "the only copy of the state stays")

        flip_a_bit(largest(self.nodes[1].data / "log", "*.log"))
        self.assertIn("under an unused node id", self.cli("data", "repair", str(self.nodes[1].data), status=1))

    def test_a_salvage_keeps_what_verifies_and_lists_the_rest(self):
        jobs = self.fill()
        for _ in range(len(jobs) // 2):
            self.fail_next()
        self.stop_when_current()
        for file in (self.node.data / "state").rglob("*.sst"):
            if file.stat().st_size > 500_000:
                flip_a_bit(file)
        lost = self.restore("--force", resume=False)["lost"]
        gone = {*lost["payloads"], *lost["finished_runs"]}
        self.assertTrue(0 < len(gone) < len(jobs) / 4, lost)
        self.wait_for_doctor("cluster resume")
        self.cli("cluster", "resume")
        self.cli("run", "retry", "--task", "t", "--yes")
        expected = [payload for job, payload in jobs.items() if job not in gone]
        received = []
        while len(received) < len(expected):
            leases = wait_for("runs", lambda: self.node.claim(DEFAULT, "q", "w", 10))
            received += [self.node.get(f"{DEFAULT}/runs/{lease['run']}")["payload"] for lease in leases]
            self.node.complete(DEFAULT, "w", leases, {"result": "succeed"})
        self.assertCountEqual(map(hash, received), map(hash, expected))
        self.cli("task", "purge", "t", "--yes")
        self.wait_for_doctor(status=0)

    @pytest.mark.long
    def test_a_salvage_deletes_the_one_time_tasks_that_it_cannot_read(self):
        self.start_apart(0)
        names = {f"once-{number}" for number in range(20)}
        for name in names:
            self.put(name, schedules=[{"delay": "1ms"}], payload=os.urandom(30_000).hex())
        self.stop_when_current()
        flip_a_bit(largest(self.node.data / "state", "*.sst"))
        lost = {name.removeprefix("default/") for name in self.restore("--force", resume=False)["lost"]["tasks"]}
        self.assertIn(len(lost), range(1, 5))
        self.cli("cluster", "resume")
        self.assertEqual({task["name"] for task in self.node.items(f"{DEFAULT}/tasks")}, names - lost)
        wait_for("their runs", lambda: self.node.get("/v1/cluster")["live_runs"] == len(names - lost))

    @pytest.mark.long
    def test_a_wiped_directory_takes_a_new_id_after_a_start_under_the_old_one(self):
        self.start_apart(0)
        wiped = self.nodes[2]
        wiped.kill()
        shutil.rmtree(wiped.data)
        wiped.start(BINARY)
        wait_for("the advice", lambda: "start it under a new id" in wiped.log.read_text())
        wiped.kill()
        wiped.data.rename(self.directory / "data4")
        self.assertEqual(self.join().get("/v1/cluster")["node"], 4)
