"""The Helm chart's restore. A pod is its init container and then its node, as processes on loopback."""

import json
import os
import re
import shutil
import signal
import subprocess
from contextlib import suppress

import pytest

from support.backups import BackupCase
from support.deploy import output, path_with_binary, pod, render
from support.harness import BINARY, DEADLINE_SECONDS, HOST, Node, environment, free_ports, wait_for


class Pod:
    def __init__(self, directory, ordinal, ports, path):
        self.name = f"jobs-{ordinal}"
        self.root = directory / f"pod{ordinal}"
        self.ports = ports
        self.path = path
        self.volume = self.root / "var/lib/campanile"
        self.volume.mkdir(parents=True)
        self.log = self.root / "restore.log"
        self.init = self.node = None

    def moved(self, text):
        text = text.replace("$(POD_NAME)", self.name)
        return re.sub(r"/(etc|var/lib)/campanile", lambda path: f"{self.root}{path[0]}", text)

    def create(self, objects):
        """Replaces the pod, and starts its init container."""
        self.delete()
        config = self.root / "etc/campanile/config"
        config.mkdir(parents=True, exist_ok=True)
        for name, text in objects["ConfigMap/jobs"]["data"].items():
            (config / name).write_text(self.moved(text))
        (container,) = pod(objects)["initContainers"]
        (node,) = pod(objects)["containers"]
        self.node = Node(self.root, [*map(self.moved, node["args"][1:])], self.ports, "", self.root / "node.log")
        with self.log.open("w") as log:
            self.init = subprocess.Popen(
                [*map(self.moved, container["command"] + container["args"])],
                env=environment() | {"PATH": self.path},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def step(self):
        """Starts the node if the init container has succeeded. Returns whether that has ended."""
        if self.init.poll() == 0 and not self.node.process:
            self.node.start(BINARY)
        return self.init.returncode is not None

    def wait_for_log(self, text):
        wait_for(f"{text!r} in {self.log}", lambda: self.init.poll() is not None or text in self.log.read_text())
        assert text in self.log.read_text()

    def expect_failure(self, text):
        assert self.init.wait(DEADLINE_SECONDS) == 1, self.log.read_text()
        assert text in self.log.read_text()

    def has_data(self):
        return any((self.volume / "data" / name).exists() for name in ("state", "log", "node.json"))

    def delete(self):
        if self.init:
            if self.init.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(self.init.pid, signal.SIGKILL)
            self.init.wait()
            self.node.kill()

    def lose_volume(self):
        self.delete()
        shutil.rmtree(self.volume)
        self.volume.mkdir()


@pytest.mark.requires("helm")
class Restore(BackupCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.put("kept")
        path = path_with_binary(self.directory)
        ports = free_ports(6)
        self.pods = [Pod(self.directory, n, ports[2 * n : 2 * n + 2], path) for n in range(3)]
        for one in self.pods:
            self.addCleanup(one.delete)

    def chart(self, source=None, *, replicas=3, own=None, values=None, **restore):
        """Renders the chart with loopback addresses. `own` has more settings by ordinal."""
        pods = {
            str(n): {"node": n + 1, "listen": f"{HOST}:{one.ports[0]}", "peer": f"{HOST}:{one.ports[1]}"}
            | (own or {}).get(n, {})
            for n, one in enumerate(self.pods[:replicas])
        }
        self.cluster = ",".join(f"{settings['node']}={settings['peer']}" for settings in pods.values())
        restore["source"] = source or self.location
        common = {"replicas": replicas, "config": {"cluster": self.cluster}, "pods": pods, "restore": restore}
        return render(common | (values or {}))

    def create(self, objects, pods):
        for one in pods:
            one.create(objects)

    def run_nodes(self, pods):
        wait_for("the init containers", lambda: sum(one.step() for one in pods) == len(pods))
        for one in pods:
            self.assertEqual(one.init.returncode, 0, one.log.read_text())

    def run_cluster(self, pods):
        self.run_nodes(pods)
        for one in pods:
            one.node.wait_until_ready()
        self.node = pods[0].node

    def test_a_cluster_is_restored_once(self):
        self.use_minio()
        self.backup()
        self.create(self.chart(hold=True, catchUp="skip"), self.pods)
        self.run_cluster(self.pods)
        self.assertEqual(self.names(), {"kept"})
        self.assertEqual(self.node.metric("campanile_held"), 1)
        self.put("later")

        # An upgrade that changes an option, when the source cannot be read any more.
        os.environ["AWS_SECRET_ACCESS_KEY"] = "revoked"
        self.create(self.chart(), self.pods)
        self.run_cluster(self.pods)
        self.assertEqual(self.names(), {"kept", "later"})
        self.assertIn("was restored before", self.pods[0].log.read_text())

    @pytest.mark.long
    def test_a_lost_volume_is_never_restored_and_its_node_can_be_replaced(self):
        self.backup()
        objects = self.chart()
        (*survivors, lost) = self.pods
        self.create(objects, self.pods)
        self.run_cluster(self.pods)
        lost.lose_volume()
        lost.create(objects)
        lost.expect_failure("never restored into a running cluster")

        # Nor while the others are down.
        for one in survivors:
            one.delete()
        lost.create(objects)
        lost.wait_for_log("waiting for node 1")
        self.create(objects, survivors)
        self.run_cluster(survivors)
        lost.expect_failure("never restored into a running cluster")
        self.assertFalse(lost.has_data())

        self.cli("cluster", "remove", "3")
        lost.lose_volume()
        lost.create(self.chart(own={2: {"node": 4, "join": True}}))
        self.run_nodes([lost])
        self.cli("cluster", "add", "4", f"{HOST}:{lost.ports[1]}")
        lost.create(self.chart(own={2: {"node": 4}}))
        self.run_cluster([lost])
        self.assertEqual(self.names(), {"kept"})

    @pytest.mark.long
    def test_a_node_with_tls_is_recognised_as_running(self):
        self.backup()
        objects = self.chart(replicas=2, values={"keysSecret": "keys"})
        (first, lost) = self.pods[:2]
        keys = self.directory / "keys"
        listen = f"1={HOST}:{first.ports[0]},2={HOST}:{lost.ports[0]}"
        output(BINARY, "init", keys, "--cluster", self.cluster, "--listen", listen)
        for n, one in enumerate([first, lost], 1):
            secret = shutil.copytree(keys / f"node-{n}", one.root / "etc/campanile/keys")
            for suffix in ("pem", "key"):
                (secret / f"node.{suffix}").rename(secret / f"node-{n}.{suffix}")
        self.create(objects, [first, lost])
        self.run_nodes([first, lost])
        lost.lose_volume()
        lost.create(objects)
        lost.expect_failure("never restored into a running cluster")

    @pytest.mark.long
    def test_no_node_starts_until_a_failed_restore_has_succeeded(self):
        self.backup()
        objects = self.chart()
        (*others, last) = self.pods
        self.create(objects, others)
        for one in others:
            one.wait_for_log("waiting for node 3")
        (part,) = (self.directory / "backups").glob("*/part-*")
        content = part.read_bytes()
        part.write_bytes(content[:-1])
        last.create(objects)
        last.expect_failure("the restore failed, so the node does not start")
        self.assertEqual([one.has_data() for one in self.pods], [False] * 3)

        # A waiting pod stops when it is told to, and keeps what it has restored.
        others[0].init.terminate()
        self.assertEqual(others[0].init.wait(DEADLINE_SECONDS), 1)
        others[0].create(objects)
        others[0].wait_for_log("waiting for node 3")

        part.write_bytes(content)
        last.create(objects)
        self.run_cluster(self.pods)
        self.assertEqual(self.names(), {"kept"})

    @pytest.mark.long
    def test_pods_that_find_different_newest_backups_wait_for_one_to_be_named(self):
        self.backup()
        (older,) = self.verified()
        objects = self.chart()
        (first, *others) = self.pods
        first.create(objects)
        first.wait_for_log("waiting for node 2")
        self.put("later")
        self.backup()
        self.create(objects, others)
        for one in self.pods:
            one.wait_for_log("Name one backup in restore.source")
            self.assertFalse(one.has_data())

        self.create(self.chart(f"{self.location}/{older}"), self.pods)
        self.run_cluster(self.pods)
        self.assertEqual(self.names(), {"kept"})

    def test_other_data_is_neither_replaced_nor_taken_for_the_backup(self):
        self.backup()
        self.node.stop()
        first = self.pods[0]
        shutil.copytree(self.directory / "data1", first.volume / "data")
        first.create(self.chart(replicas=1))
        first.expect_failure("has a node's data that was not restored from")
        identities = (first.volume / "data/node.json", self.directory / "data1/node.json")
        self.assertEqual(*(json.loads(path.read_text()) for path in identities))

    @pytest.mark.long
    def test_the_nodes_own_id_and_directory_are_used_and_an_interrupted_move_is_finished(self):
        self.backup()
        objects = self.chart(replicas=1, own={0: {"node": 7, "data": "/var/lib/campanile"}})
        first = self.pods[0]
        first.create(objects)
        self.assertEqual(first.init.wait(DEADLINE_SECONDS), 0, first.log.read_text())
        staging = first.volume / "staged-restore"
        staging.mkdir()
        (staging / "ready").touch()
        for name in ("log", "restored-from", "node.json"):
            (first.volume / name).rename(staging / name)

        first.create(objects)
        self.run_cluster([first])
        self.assertEqual(self.names(), {"kept"})
        self.assertFalse(staging.exists())
