"""New clusters from backups and from the directories of nodes."""

import itertools
import os
import re
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from support.backups import BackupCase, files
from support.events import BATCH, event
from support.harness import BINARY, DEADLINE_SECONDS, DEFAULT, HOST, free_ports, run, unique, wait_for

TASKS = f"{DEFAULT}/tasks"


def number(identifier):
    return int(identifier[1:])


class Restore(BackupCase):
    @contextmanager
    def load(self):
        """Creates the tasks `load-0`, `load-1` and so on, one after another. Yields the acknowledged ones."""
        written = []
        stop = threading.Event()

        def write():
            for n in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                written.append(self.put(f"load-{n}"))

        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                wait_for("some writes", lambda: len(written) >= 20 or writer.done())
                yield written
            finally:
                stop.set()
                writer.result()

    def contents(self, task):
        paths = [f"{TASKS}/{task}{suffix}" for suffix in ("", "/runs", "/ledger", "/versions")]
        return {path: self.node.get(path) for path in [*paths, f"{DEFAULT}/secrets", "/v1/roles"]}

    def expect_equal_digests(self):
        wait_for("equal digests", lambda: len({str(node.get("/v1/cluster/digest")) for node in self.nodes}) == 1)

    def check_recovery(self):
        self.start(count=3)
        hook, received = self.receiver()
        target = {"http": hook | {"headers": {"authorization": "{{ secrets.key }}"}}}
        self.node.call("PUT", f"{DEFAULT}/secrets/key", {"value": "sesame"})
        for version in (1, 2):
            self.put("hook", target, payload=version)
            self.ended("hook", "succeeded")
            tag = received.get_nowait()["webhook-id"].split("_")[1]
        contents = self.contents("hook")
        old_id = self.node.get("/v1/cluster")["cluster_id"]
        with self.load() as written:
            acknowledged = len(written)
            backup = self.backup()
        lost = self.ended("hook", "succeeded")
        received.get_nowait()

        self.restore(self.location, count=3)
        self.assertEqual(self.contents("hook"), contents)
        kept = backup["tasks"] - 1
        self.assertGreaterEqual(kept, acknowledged)
        restored = {task["name"]: task["id"] for task in self.node.items(TASKS) if task["name"] != "hook"}
        self.assertEqual(restored, {task["name"]: task["id"] for task in written[:kept]})
        self.assertNotEqual(self.node.get("/v1/cluster")["cluster_id"], old_id)

        created = self.put("new", target, schedules=[{"delay": "100ms"}])
        headers = received.get(timeout=DEADLINE_SECONDS)
        self.assertEqual((headers["authorization"], headers["webhook-id"].split("_")[1]), ("sesame", tag))
        self.assertGreater(number(created["id"]), 1000 * number(lost["id"]))
        self.assertGreater(int(headers["campanile-fencing-token"]), 1000 * lost["fencing_token"])
        self.expect_equal_digests()

    def expect_healthy(self):
        doctor = ["-e", ",".join(f"{HOST}:{node.port}" for node in self.nodes), "--token", self.token, "doctor"]
        wait_for("doctor", lambda: run(BINARY, doctor).returncode == 0)

    def add_node(self):
        [port] = free_ports(1)
        node = self.cluster.add(port, "--join")
        node.start(BINARY)
        # The cluster refuses a node that does not answer yet.
        add = ["cluster", "add", str(node.number), f"{HOST}:{port}"]
        wait_for("the new member", lambda: self.try_cli(*add).returncode == 0)
        node.wait_until_ready()
        self.expect_equal_digests()
        self.expect_healthy()

    @pytest.mark.short
    def test_a_backup_in_a_directory_becomes_a_cluster_that_adds_a_node(self):
        self.check_recovery()
        self.add_node()

    @pytest.mark.long
    def test_a_backup_in_a_bucket_becomes_a_cluster_that_survives_its_leader(self):
        self.use_minio()
        self.check_recovery()
        self.expect_healthy()
        leader = self.nodes.pop(self.node.get("/v1/cluster")["leader"] - 1)
        leader.kill()
        self.node = self.nodes[0]
        self.ended("hook", "succeeded")
        leader.start(BINARY)
        self.nodes.append(leader)
        self.expect_equal_digests()

    def test_a_killed_survivor_of_a_lost_majority_has_every_acknowledged_write(self):
        self.start(count=3)
        with self.load() as written:
            leader = self.node.get("/v1/cluster")["leader"]
        for node in self.nodes:
            node.kill()
        old = self.nodes[1]
        source = self.directory / f"data{leader}"
        before = files(source)
        self.restore(source, count=3)
        self.assertEqual(self.names(), {task["name"] for task in written})
        self.assertEqual(files(source), before)
        self.expect_equal_digests()

        # Node 2 of the old cluster returns at the address of the new node 2.
        new = self.nodes.pop(1)
        new.kill()
        old.arguments = [*new.arguments]
        old.arguments[old.arguments.index("--data") + 1] = "data2"
        old.start(BINARY)
        self.assertNotEqual(old.process.wait(DEADLINE_SECONDS), 0)
        self.assertIn("belongs to cluster", old.log.read_text())
        self.put("after")
        self.assertEqual(len(self.names()), len(written) + 1)

        # It also refuses when no node of the new cluster can tell it, and its directory is still a source.
        for node in self.nodes:
            node.kill()
        old.start(BINARY)
        self.assertNotEqual(old.process.wait(DEADLINE_SECONDS), 0)
        self.assertIn("campanile restore", old.log.read_text().splitlines()[-1])
        self.restore_node(self.directory / "data2", "again")

    def test_existing_data_and_a_running_source_are_refused(self):
        self.start()
        self.put("first")
        self.backup()
        self.put("second")
        source = self.directory / "data1"
        self.assertIn("a node is running", self.restore_node(source, "new", status=1))
        self.assertIn("there is no backup", self.restore_node(self.directory / "absent", "new", status=1))
        self.assertIn("does not list node 2", self.restore_node(self.location, "new", node=2, status=2))
        self.assertFalse((self.directory / "new").exists())
        self.node.stop()
        before = files(source)
        self.assertIn("already has a node's data", self.restore_node(self.location, "data1", status=1))
        self.assertEqual(files(source), before)
        self.restore(source)
        self.assertEqual(self.names(), {"first", "second"})

    @pytest.mark.long
    def test_the_fingerprint_tells_restores_apart(self):
        self.start()
        self.backup()

        def fingerprint(*options, node=1):
            printed = self.restore_node(self.location, unique(), *options, node=node, cluster=f"1={HOST}:1,2={HOST}:2")
            return re.search(r"fingerprint:? +(\w{8})\b", printed)[1]

        self.assertEqual(fingerprint(), fingerprint(node=2))
        self.assertNotEqual(fingerprint(), fingerprint("--hold"))

    @unittest.skipUnless(os.geteuid() == 0, "only root can give files away")
    def test_root_gives_the_files_to_the_owner_of_the_directory(self):
        self.start()
        self.backup()
        (data := self.directory / "owned").mkdir()
        os.chown(data, 1234, 5678)
        self.restore_node(self.location, data)
        self.assertEqual({(path.stat().st_uid, path.stat().st_gid) for path in data.rglob("*")}, {(1234, 5678)})

    @unittest.skipUnless(os.geteuid() == 0, "only root can give files away")
    def test_a_backup_and_a_new_directory_of_root_take_the_owner_of_the_location(self):
        self.start()
        location = Path(self.location)
        location.mkdir(exist_ok=True)
        os.chown(location, 1234, 5678)
        self.backup()
        new = self.directory / "new"
        self.restore_node(self.location, new / "data")
        written = [*location.rglob("*"), new, *new.rglob("*")]
        self.assertEqual({(path.stat().st_uid, path.stat().st_gid) for path in written}, {(1234, 5678)})

    def test_a_node_does_not_form_an_empty_cluster_inside_a_restored_directory(self):
        self.start()
        self.backup()
        cluster = self.new_cluster(data="volume/data")
        [node] = cluster.nodes
        self.restore_node(self.location, "volume", cluster=cluster.members)
        node.start(BINARY)
        self.assertNotEqual(node.process.wait(DEADLINE_SECONDS), 0)
        self.assertIn("volume/data1", node.log.read_text())
        self.assertFalse(node.data.exists())

    @pytest.mark.long
    def test_the_ids_of_the_old_nodes_can_be_added_once(self):
        self.start(count=3)
        self.backup()
        self.restore(self.location)
        self.add_node()
        peer = self.nodes[1].arguments[-1]
        self.cli("cluster", "remove", "2")
        self.assertIn("was a member before", self.cli("cluster", "add", "2", peer, status=1))

    def test_doctor_reports_another_key_of_the_same_name(self):
        self.start()
        self.node.call("PUT", f"{DEFAULT}/secrets/key", {"value": "sesame"})
        self.backup()
        self.assertEqual(run(BINARY, ["init", self.directory / "fresh", "--cluster", f"1={HOST}:1"]).returncode, 0)
        self.restore(
            self.location, serve=("--tokens", "tokens.toml", "--secret-keys", "fresh/secrets.toml"), resume=False
        )
        wait_for("the problem", lambda: 'lacks key "k1"' in self.doctor())
        self.cli("doctor", status=1)
        self.cli("cluster", "resume")
        self.assertIn('lacks key "k1"', self.cli("doctor", status=1))
        self.assertNotIn('campanile_secrets_sealed{key="k1"} 1', self.node.get("/metrics"))
        (self.directory / "fresh/secrets.toml").write_text((self.directory / "secrets.toml").read_text())
        wait_for("the right key", lambda: 'campanile_secrets_sealed{key="k1"} 1' in self.node.get("/metrics"))
        self.expect_healthy()

    def test_a_scheduled_backup_is_not_repeated_and_its_task_needs_a_new_location(self):
        self.start()
        self.put("nightly", {"backup": {"to": self.location}})
        own = self.ended("nightly", "succeeded")["id"]
        self.assertRegex(self.restore_node(self.location, "unused"), 'task "nightly" .* writes backups')
        self.restore(self.location)
        self.node.wait_for_run(DEFAULT, own, "cancelled")
        self.assertRegex(self.doctor(), "nightly.*give it a new location")
        self.put("nightly", {"backup": {"to": str(self.directory / "new")}})
        self.assertNotIn("nightly", self.doctor())
        self.ended("nightly", "succeeded")

    @pytest.mark.long
    def test_a_reader_of_events_misses_none_that_arrive_after_a_restore(self):
        def send(*ids):
            self.node.call("POST", f"{DEFAULT}/cloudevents", [event(id=one) for one in ids], BATCH)

        def read(position):
            page = self.node.get(f"{DEFAULT}/cloudevents?from={position}")
            return [item["id"] for item in page["items"]], page["next"]

        self.start()
        send("a", "b")
        self.backup()
        send("lost-1", "lost-2")
        _, position = read(0)
        self.restore(self.location)
        self.assertEqual(read(position)[0], [])
        send("c", "d", "e")
        ids, after = read(position)
        self.assertEqual(ids, ["c", "d", "e"])
        self.assertEqual((read(1), read(after)), ((["b", "c", "d", "e"], after), ([], after)))

        self.location = str(self.directory / "second")
        self.backup()
        send("lost-3")
        _, latest = read(after)
        self.restore(self.location)
        send("f", "g")
        self.assertEqual(read(latest)[0], ["f", "g"])
        with self.subTest("a reader that was away during both restores"):
            self.assertEqual(read(position)[0][-5:], ["c", "d", "e", "f", "g"])


class Gap(BackupCase):
    """Each task has five occurrences, which the backup has not decided and which are all due before the restore."""

    def setUp(self):
        super().setUp()
        self.start_held()
        schedules = [{"delay": f"{n}00ms"} for n in range(1, 6)]
        self.put("left", schedules=schedules, catch_up={"grace": "1h"})
        for name in ("paused", "deleted"):
            self.put(name, schedules=[*schedules, {"every": "1d"}], catch_up={"grace": "1h"})
        all_due = datetime.now(UTC) + timedelta(milliseconds=500)
        self.backup()
        self.assertEqual(self.decided(), {})
        wait_for("the occurrences to pass", lambda: datetime.now(UTC) > all_due)

    def decided(self):
        tally = self.node.get(f"{TASKS}/left")["tally"]
        return {outcome: count for outcome, count in tally.items() if count}

    def expect_decisions(self, **expected):
        wait_for("five decisions", lambda: sum(self.decided().values()) == 5)
        self.assertEqual(self.decided(), expected)

    def test_a_held_cluster_fires_nothing_until_it_is_resumed(self):
        self.restore(self.location, resume=False)
        self.node.stop()
        self.node.start(BINARY)
        self.node.wait_until_ready()
        self.assertIn("cluster resume", self.cli("cluster", "status"))
        self.node.call("POST", f"{TASKS}/paused/pause")
        self.node.call("DELETE", f"{TASKS}/deleted")
        self.assertEqual(self.node.claim(DEFAULT, "q", "w"), [])
        self.assertEqual((self.decided(), self.node.get("/v1/cluster")["live_runs"]), ({}, 0))

        self.cli("cluster", "resume")
        self.expect_decisions(fired=5)
        cluster = self.node.get("/v1/cluster")
        self.assertEqual((cluster.get("held"), cluster["live_runs"]), (None, 5))

    def test_catch_up_overrides_the_policies_of_tasks_for_the_gap_only(self):
        self.restore(self.location, "--catch-up", "skip")
        self.expect_decisions(policy_skip=5)
        self.put("later", schedules=[{"every": "100ms"}], remaining=2)
        wait_for("later occurrences to fire", lambda: len(self.runs("later")) == 2)

        self.restore(self.location, "--catch-up", "fire_once", resume=False)
        self.cli("cluster", "resume")
        self.expect_decisions(fired=1, coalesced=4)
