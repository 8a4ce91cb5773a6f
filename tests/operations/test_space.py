"""Full disks, large payloads, and the retention of quiet tasks."""

import json
import os
from collections import Counter
from contextlib import suppress

import pytest

from support.harness import DEFAULT, wait_for
from support.rough import RoughCase

FULL = ["--min-free-disk", "1000000GiB"]
MIB = 1 << 20


class Space(RoughCase):
    def submit(self, count, size=2):
        return [self.node.trigger(DEFAULT, "t", os.urandom(size // 2).hex()) for _ in range(count)]

    def work(self, count, **result):
        while count:
            leases = wait_for("runs", lambda most=count: self.node.claim(DEFAULT, "q", "w", min(most, 10)))
            self.node.complete(DEFAULT, "w", leases, result or {"result": "succeed"})
            count -= len(leases)

    def refusal(self):
        return self.node.send("POST", f"{DEFAULT}/tasks/t/trigger")[1].get("code")

    def problems(self):
        return sorted(alert["problem"] for alert in self.node.get(f"{DEFAULT}/alerts/a")["alerts"])

    def test_a_node_with_room_refuses_work_while_no_majority_has_any(self):
        self.start_apart(0, lambda number: FULL if number == 2 else [])
        self.put("t")
        self.submit(2)
        self.cli("alert", "put", "a", "--when", "problems")
        third = self.nodes[2]
        with_room = third.arguments
        self.restart(third, with_room + FULL)
        wait_for("a refusal", lambda: self.refusal() == "disk_full")
        self.wait_for_doctor("its disk is nearly full")
        alerts = [f"node {number}: its disk is nearly full (--min-free-disk)" for number in (2, 3)]
        wait_for("the alerts", lambda: set(alerts) <= set(self.problems()))

        self.work(2)
        self.put("t", retention={"runs": 1, "age": "1h"})
        self.assertIn("removed: 2", self.cli("task", "purge", "t", "--yes"))
        self.restart(third, with_room)
        wait_for("room", lambda: self.refusal() is None)
        wait_for("one alert to resolve", lambda: set(alerts) & set(self.problems()) == {alerts[0]})
        third.kill()
        wait_for("a refusal while the full node is needed", lambda: self.refusal() == "disk_full")

    def state_bytes(self):
        total = 0
        for file in (self.directory / "data1/state").rglob("*.sst"):
            with suppress(FileNotFoundError):
                total += file.stat().st_size
        return total

    def test_a_purge_gives_the_space_back_and_spares_unfinished_work(self):
        self.start()
        self.put("t", retry={"max_attempts": 1})
        self.put("small")
        self.submit(100, 200_000)
        self.work(1, result="fail", error="boom")
        self.work(98)
        self.node.stop()
        self.restart(self.node, self.node.arguments)
        self.assertGreater(self.state_bytes(), 10 * MIB)
        sizes = json.loads(self.cli("--json", "cluster", "storage"))
        self.assertEqual([(size["task"], size["bytes"] // MIB) for size in sizes], [("t", 19), ("small", 0)])
        self.cli("task", "purge", "t", status=2)
        self.assertIn("removed: 0, left: 100", self.cli("task", "purge", "t", "--older-than", "1h", "--yes"))
        self.assertIn("removed: 98, left: 2", self.cli("task", "purge", "t", "--yes"))
        self.assertCountEqual([run["state"] for run in self.runs("t")], ["failed", "pending"])
        wait_for("the space", lambda: self.state_bytes() < MIB)

    @pytest.mark.long
    def test_retries_of_large_jobs_take_several_entries_and_pages(self):
        self.start()
        self.put("t", retry={"max_attempts": 1})
        failed = self.submit(90, 200_000)
        self.work(90, result="fail", error="boom")
        before = self.node.metric("campanile_raft_entries_proposed_total")
        page = self.node.call("POST", f"{DEFAULT}/runs:retry", {"task": "t"})
        self.assertGreaterEqual(self.node.metric("campanile_raft_entries_proposed_total") - before, 4)
        rest = self.node.call("POST", f"{DEFAULT}/runs:retry", {"task": "t", "page_token": page["next_page_token"]})
        items = page["runs"] + rest["runs"]
        self.assertEqual([item["run"] for item in items], failed)
        self.assertEqual(Counter(run["state"] for run in self.runs("t")), {"failed": 90, "pending": 90})
        old, new = (self.node.get(f"{DEFAULT}/runs/{items[-1][key]}")["payload"] for key in ("run", "retried_as"))
        self.assertEqual(old, new)

    @pytest.mark.long
    def test_a_quiet_task_is_trimmed_by_a_new_retention_by_time_and_after_a_restart(self):
        self.start()
        self.put("t")
        self.submit(10)
        self.work(10)
        self.put("t", retention={"runs": 1, "age": "2s"})
        wait_for("a trim", lambda: len(self.runs("t")) == 1)
        last = self.submit(10)[-1]
        self.work(10)
        self.restart(self.node, self.node.arguments)
        wait_for("a trim", lambda: [run["id"] for run in self.runs("t")] == [last])
