"""Accepted work runs, or the response says why it does not."""

from datetime import UTC, datetime, timedelta

from support.case import Case, warnings
from support.harness import BINARY, DEFAULT, HOST, free_ports, run, wait_for


class Tasks(Case):
    def test_a_paused_one_shot_fires_on_resume_unless_skipped(self):
        self.start()
        for name in ("held", "skipped"):
            self.put(name, schedules=[{"delay": "1s"}], state="paused")
        self.put("clock", schedules=[{"delay": "2s"}])
        wait_for("a later one-shot", lambda: self.runs("clock"))
        self.assertEqual(self.runs("held"), [])
        self.cli("task", "resume", "skipped", "--skip")
        self.cli("task", "resume", "held")
        wait_for("the held one-shot", lambda: self.runs("held"))
        self.assertEqual(self.runs("skipped"), [])
        self.assertIn("paused", str(self.node.items(f"{DEFAULT}/tasks/skipped/ledger")))

    def test_heartbeats_have_two_routes(self):
        self.start()
        self.put("a", target={"queue": {"name": "mail"}})
        self.node.trigger(DEFAULT, "a")
        leases = wait_for("a run", lambda: self.node.claim(DEFAULT, "mail", "w"))
        for route in ("heartbeats", "beats"):
            answer = self.node.call("POST", f"{DEFAULT}/{route}", {"worker": "w", "runs": leases})
            self.assertIn("expires_in", answer["runs"][0], route)

    def test_a_run_that_never_began_frees_its_dedup_key(self):
        self.start()
        self.put("a", dedup={"key": "k", "ttl": "1h"})
        first = self.node.trigger(DEFAULT, "a")
        self.cli("run", "cancel", first)
        second = self.node.trigger(DEFAULT, "a")
        self.assertNotEqual(first, second)
        self.assertEqual([lease["run"] for lease in self.node.claim(DEFAULT, "q", "w")], [second])

    def test_a_dedup_ttl_counts_from_the_due_time(self):
        self.start()
        dedup = {"key": "k", "ttl": "2s"}
        due = datetime.fromisoformat(self.put("late", dedup=dedup, schedules=[{"delay": "2s"}])["next"]["due_at"])
        self.node.kill()
        wait_for("the ttl to pass", lambda: datetime.now(UTC) > due + timedelta(seconds=2))
        self.node.start(BINARY)
        wait_for("the late fire", lambda: self.runs("late"))
        self.put("a", dedup=dedup)
        self.node.trigger(DEFAULT, "a")
        self.assertEqual(len(self.runs("a")), 1)

    def test_answers_name_the_consequences_of_a_change(self):
        self.start()
        self.put("a", overlap="buffer_one")
        live = self.node.trigger(DEFAULT, "a")
        self.assertIn("runs_keep_old_version", warnings(self.put("a", overlap="buffer_one", labels={"x": "y"})))
        self.assertIn("unknown_successor", warnings(self.put("b", on_success="nothing")))
        self.put("b", on_success="a")
        self.assertIn("successor_paused", warnings(self.node.call("POST", f"{DEFAULT}/tasks/a/pause")))
        deleted = self.node.call("DELETE", f"{DEFAULT}/tasks/a")
        self.assertEqual((deleted["fired"], deleted["live_runs"]), (True, [live]))
        self.put("later", schedules=[{"delay": "1h"}])
        self.assertIs(self.node.call("DELETE", f"{DEFAULT}/tasks/later")["fired"], False)

    def test_a_successor_named_twice_runs_once_with_the_payload(self):
        self.start()
        self.put("next", {"queue": {"name": "after"}})
        self.put("a", payload={"order": 7}, on_success="next", on_end="next")
        self.node.trigger(DEFAULT, "a")
        self.node.complete(DEFAULT, "w", self.node.claim(DEFAULT, "q", "w"), {"result": "succeed"})
        claim = {"worker": "w", "claim_id": "c", "queues": ["after"], "max": 5, "wait": "10s"}
        (claimed,) = self.node.call("POST", f"{DEFAULT}/claims", claim)["runs"]
        self.assertEqual(claimed["payload"]["payload"], {"order": 7})
        self.assertEqual(len(self.runs("next")), 1)

    def test_a_replay_never_cancels_newer_work(self):
        self.start()
        self.put("a", overlap="cancel_other", retry={"max_attempts": 1})
        self.node.trigger(DEFAULT, "a")
        error = "Traceback" + "x" * 9000 + "ValueError"
        (lease,) = self.node.claim(DEFAULT, "q", "w")
        self.node.complete(DEFAULT, "w", [lease], {"result": "fail", "error": error})
        self.assertRegex(str(self.node.get(f"{DEFAULT}/runs/{lease['run']}")), "Tracebackx+ .*bytes cut.* x+ValueError")
        newer = self.node.trigger(DEFAULT, "a")
        self.cli("queue", "replay", "q", status=1)
        self.assertEqual(len(self.node.items(f"{DEFAULT}/queues/q/dead")), 1)
        self.assertEqual([lease["run"] for lease in self.node.claim(DEFAULT, "q", "w")], [newer])

    def test_each_replayed_run_is_run_or_stays_a_dead_letter(self):
        self.start()
        policies = {
            "replace": {"dedup": {"key": "k", "ttl": "1h", "mode": "replace"}},
            "one": {"overlap": "buffer_one"},
        }
        for name, policy in policies.items():
            self.put(name, retry={"max_attempts": 1})
            for _ in range(3):
                self.node.trigger(DEFAULT, name)
                self.fail_next()
            self.put(name, **policy)
        succeeded = 0
        while left := len(self.node.items(f"{DEFAULT}/queues/q/dead")):
            self.assertEqual(left + succeeded, 6)
            self.node.call("POST", f"{DEFAULT}/queues/q/dead/replay", {})
            before = succeeded
            while leases := self.node.claim(DEFAULT, "q", "w"):
                self.node.complete(DEFAULT, "w", leases, {"result": "succeed"})
                succeeded += 1
            self.assertGreater(succeeded, before)
        self.assertEqual(succeeded, 6)

    def test_returns_without_a_heartbeat_are_counted(self):
        self.start()
        self.put("a")
        run_id = self.node.trigger(DEFAULT, "a")
        self.node.call("POST", f"{DEFAULT}/claims", {"worker": "w", "claim_id": "c", "queues": ["q"]})
        wait_for("a return", lambda: self.node.get(f"{DEFAULT}/runs/{run_id}").get("returns") == 1)
        self.assertIn("heartbeat", self.cli("run", "why", run_id))

    def test_a_second_cancel_keeps_the_grace_and_polling_starves_no_heartbeat(self):
        self.start()
        self.put("a")
        run_id = self.node.trigger(DEFAULT, "a")
        leases = self.node.claim(DEFAULT, "q", "w")
        for _ in range(2):
            self.cli("run", "cancel", run_id, "--grace", "5m")
        self.assertEqual(self.node.get(f"{DEFAULT}/runs/{run_id}")["state"], "running")
        self.cli("namespace", "quota", "default", "--requests-per-second", "1")
        wait_for("the quota", lambda: self.node.send("GET", f"{DEFAULT}/tasks")[0] == 429)
        for _ in range(5):
            self.assertEqual(self.node.send("POST", f"{DEFAULT}/heartbeats", {"worker": "w", "runs": leases})[0], 200)
        self.assertEqual(self.node.send("POST", f"{DEFAULT}/tasks/a/pause")[0], 200)


class Parts(Case):
    def parts(self, run_id):
        return self.node.items(f"{DEFAULT}/runs/{run_id}/parts")

    def test_a_410_pauses_the_task_and_a_replay_takes_the_corrected_url(self):
        self.start()
        self.put("a", {"http": self.receiver(status=410)[0]}, shards=2)
        self.ended("a", "failed")
        self.assertEqual(self.node.get(f"{DEFAULT}/tasks/a")["state"], "paused")
        corrected, received = self.receiver()
        self.put("a", {"http": corrected}, shards=2)
        self.cli("task", "resume", "a")
        self.cli("queue", "replay", "@http")
        self.assertEqual(received.get(timeout=60)["campanile-task"], "a")

    def test_parts_follow_the_priority_of_their_run(self):
        self.start()
        self.put("a", shards=2)
        run_id = self.node.trigger(DEFAULT, "a")
        wait_for("the parts", lambda: len(self.parts(run_id)) == 2)
        self.node.call("POST", f"{DEFAULT}/runs/{run_id}/priority", {"priority": 50})
        wait_for("their priority", lambda: [part.get("priority") for part in self.parts(run_id)] == [50, 50])

    def test_parts_follow_a_raised_rate(self):
        self.start()
        target, received = self.receiver()
        self.put("a", {"http": target}, shards=3, rate_limit={"key": "k", "rate": "1/h"})
        run_id = self.node.trigger(DEFAULT, "a")
        received.get(timeout=60)
        self.put("a", {"http": target}, shards=3, rate_limit={"key": "k", "rate": "100/s"})
        self.node.wait_for_run(DEFAULT, run_id, "succeeded")


class Cluster(Case):
    def test_a_full_disk_lets_remedies_through(self):
        self.start()
        self.put("a")
        run_id = self.node.trigger(DEFAULT, "a")
        self.node.stop()
        self.node = self.spawn([*self.node.arguments[1:-4], "--min-free-disk", "1000000GiB"], free_ports(2))
        self.node.wait_until_ready()
        wait_for("a full disk", lambda: self.node.metric("campanile_disk_full"))
        self.assertEqual(self.node.send("POST", f"{DEFAULT}/tasks/a/trigger")[1]["code"], "disk_full")
        self.assertIn("nearly full", self.cli("doctor", status=1))
        for command in (("task", "pause", "a"), ("run", "cancel", run_id), ("task", "delete", "a")):
            self.cli(*command)

    def test_a_client_passes_over_a_node_with_a_full_disk(self):
        (_, full), _ = self.leader_first()
        full.stop()
        full.arguments += ["--min-free-disk", "1000000GiB"]
        full.start(BINARY)
        wait_for("a full disk", lambda: full.metric("campanile_disk_full"))
        self.put("a")
        endpoints = f"{HOST}:{full.port},{HOST}:{self.node.port}"
        result = run(BINARY, ["-e", endpoints, "--token", self.token, "task", "trigger", "a"])
        self.assertEqual((result.returncode, len(self.runs("a"))), (0, 1), result.stderr)

    def leader_first(self):
        self.start(count=3)
        leader = self.node.get("/v1/cluster")["leader"]
        self.node = self.nodes[leader - 1]
        return [(n + 1, node) for n, node in enumerate(self.nodes) if node is not self.node]

    def view_of(self, node_id):
        return next(node for node in self.node.get("/v1/cluster")["nodes"] if node["id"] == node_id)

    def test_a_follower_that_cannot_receive_is_named_and_fenced(self):
        (node_id, follower), _ = self.leader_first()
        follower.kill()
        self.spawn(follower.arguments[1:-4], [follower.port, *free_ports(1)])
        wait_for("a stalled follower", lambda: self.view_of(node_id).get("stalled"))
        wait_for("its shards to move", lambda: not self.view_of(node_id)["shards"])
        self.assertIn(f"does not receive the log: check that it listens at {HOST}", self.cli("doctor", status=1))

    def test_a_removal_that_would_lose_the_majority_is_refused(self):
        (lost_id, lost), (other_id, _) = self.leader_first()
        lost.kill()
        wait_for("the lost node", lambda: not self.view_of(lost_id)["up"])
        self.assertIn("majority", self.cli("cluster", "remove", str(other_id), status=1))
        self.put("still-works")
