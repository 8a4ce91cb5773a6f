"""A wrong clock harms neither the work of its node nor the stored data."""

import time
from datetime import UTC, datetime, timedelta

from harness import BINARY, DEADLINE_SECONDS, DEFAULT, wait_for
from rough import RoughCase
from shifted_clock import shifted_clock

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
        self.wait_for_doctor("its clock is too far from the leader's")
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
