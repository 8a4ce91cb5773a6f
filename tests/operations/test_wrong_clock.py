"""A wrong clock harms neither the work of its node nor the stored data."""

import time
from datetime import UTC, datetime, timedelta

import pytest

from support.events import BATCH, event
from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, wait_for
from support.rough import RoughCase
from support.shifted_clock import shifted_clock

YEAR = timedelta(days=365)
VIEWER = [{"role": "viewer"}]


class WrongClock(RoughCase):
    def restart_ahead(self, node):
        node.kill()
        with shifted_clock(YEAR, self.directory):
            node.start(BINARY)
        node.wait_until_ready()

    def test_a_follower_uses_the_leaders_time(self):
        self.start_apart(0)
        token = self.node.call("POST", "/v1/tokens", {"name": "old", "grants": VIEWER, "expires_in": "1d"})["secret"]
        wrong = self.nodes[2]
        self.lead(self.node)
        self.restart_ahead(wrong)
        self.wait_for_doctor("its clock is too far from the leader's", "no node may fail now")
        wrong.call("GET", f"{DEFAULT}/tasks", headers={"authorization": f"Bearer {token}"})
        made = wrong.call("POST", "/v1/tokens", {"name": "new", "grants": VIEWER, "expires_in": "1h"})
        self.assertLess(datetime.fromisoformat(made["expires_at"]), datetime.now(UTC) + timedelta(hours=2))

        wait_for("its shards", lambda: 3 in self.node.get("/v1/cluster/shards")["owners"])
        target, received = self.receiver()
        for number in range(30):
            self.put(f"task-{number}", {"http": target}, schedules=[{"delay": "1ms"}])
        for _ in range(30):
            sent_at = int(received.get(timeout=DEADLINE_SECONDS)["webhook-timestamp"])
            self.assertAlmostEqual(sent_at, time.time(), delta=3600)

        self.node.stop()
        self.assertRegex(self.node.log.read_text(), "leadership transferred to=2\n")

    def restart_all(self, shift):
        for node in self.nodes:
            node.kill()
        with shifted_clock(shift, self.directory):
            for node in self.nodes:
                node.start(BINARY)

    def delay(self, task, delay):
        return self.node.call("POST", f"{DEFAULT}/tasks/{task}/trigger", {"delay": delay})["run"]

    def is_duplicate(self, sent):
        return self.node.call("POST", f"{DEFAULT}/cloudevents", [sent], BATCH)["results"][0]["duplicate"]

    def test_a_restore_sets_the_time_back(self):
        self.start_apart(0)
        target = {"http": self.receiver()[0]}
        start = datetime.now(UTC)
        soon, late = ((start + ahead).isoformat() for ahead in (timedelta(days=3), YEAR - timedelta(minutes=5)))
        self.put(
            "twice", target, schedules=[{"at": soon}, {"at": late}], catch_up={"policy": "fire_all", "window": "1d"}
        )
        self.put("hook", target)
        self.put("queued")
        self.put("nap", {"workflow": {"steps": {"nap": {"sleep": "2s"}}}})
        token = self.node.call("POST", "/v1/tokens", {"name": "old", "grants": VIEWER, "expires_in": "90d"})["secret"]
        sent, unclaimed = (self.delay(task, "90d") for task in ("hook", "queued"))
        order = event()
        self.assertFalse(self.is_duplicate(order))

        self.restart_all(YEAR)
        [early] = wait_for("the early fire", lambda: self.runs("twice"))
        self.node.wait_for_run(DEFAULT, sent, "succeeded")
        self.put("tick", target, schedules=[{"every": "1s"}])
        self.restart_all(timedelta())
        self.wait_for_doctor("restore --time")
        waiting = [self.delay("hook", "1s"), self.node.trigger(DEFAULT, "nap")]
        self.assertEqual(self.node.send("POST", f"{DEFAULT}/tasks/hook/trigger", {"at": soon})[1]["code"], "clock_skew")
        ticks = len(self.runs("tick"))

        self.node.kill()
        now = datetime.now(UTC).isoformat()
        new = self.directory / "new"
        dry_run = [
            "restore",
            str(self.node.data),
            "--data",
            str(new),
            "--node",
            "1",
            "--cluster",
            self.members,
            "--dry-run",
        ]
        self.assertIn("last 24 hours", self.cli(*dry_run, "--time", soon, status=2))
        self.assertIn(sent, self.cli(*dry_run, "--time", now))
        self.assertFalse(new.exists())
        fired = self.restore("--time", now)["clock"]["fired_early"]
        self.assertCountEqual([one["run"] for one in fired if one["task"] != "tick"], [early["id"], sent])
        self.assertTrue(self.is_duplicate(order))
        for run in waiting:
            self.node.wait_for_run(DEFAULT, run, "succeeded")
        wait_for("a tick", lambda: len(self.runs("tick")) > ticks)
        self.node.call("DELETE", f"{DEFAULT}/tasks/tick")
        self.node.call("GET", f"{DEFAULT}/tasks", headers={"authorization": f"Bearer {token}"})
        self.assertEqual(self.node.claim(DEFAULT, "q", "w"), [])

        self.restart_all(timedelta(days=3))
        wait_for("the missed occurrence", lambda: len(self.runs("twice")) == 2)
        self.restart_all(YEAR)
        wait_for("the last occurrence", lambda: self.node.get(f"{DEFAULT}/tasks/twice")["state"] == "finished")
        self.assertEqual(len(self.runs("twice")), 2)
        self.assertEqual(wait_for("the job", lambda: self.node.claim(DEFAULT, "q", "w"))[0]["run"], unclaimed)

    @pytest.mark.long
    def test_a_huge_step_deletes_only_what_was_old_before_it(self):
        self.start()
        target = {"http": self.receiver()[0]}
        for name, age in [("kept", "30d"), ("witness", "5s")]:
            self.put(name, target, retention={"runs": 1, "age": age})
            for _ in range(3):
                self.ended(name, "succeeded")
        self.restart_ahead(self.node)
        wait_for("a trim", lambda: len(self.runs("witness")) == 1)
        self.assertEqual(len(self.runs("kept")), 3)
        self.assertIn("put_task", self.cli("audit", "--to", "kept"))
