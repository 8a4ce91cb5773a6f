"""This build opens or restores the data of earlier releases, gives the same responses, and finishes their work."""

import json
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from clients import COMPAT, unpack
from cluster import FLOOR, Cluster, recorded_cluster
from deployed import DjangoProject, Imported, ImportedMachines, Synced, python_shop, typescript_shop
from released_sdks import CURRENT, RELEASED, Orders, npm_package, orders_program, python_package
from support.harness import (
    BINARY,
    DEADLINE_SECONDS,
    DEFAULT,
    ENDED,
    HOST,
    KEY_ARGUMENTS,
    Json,
    Node,
    create_keys,
    free_ports,
    highest_level,
    run,
    wait_for,
)
from support.inbox import Inbox, inbox
from support.servers import Nats
from support.shifted_clock import shifted_clock
from unfinished import Delayed, Namespace, Waiting
from unfinished_17 import DelayedJobs, DerivedIds, Jobs, ShortLived, Workflows
from unfinished_18 import DelayedFunctions, FailedPart, Functions, Machines, Recovery, ShortLivedMachines
from unfinished_19 import Deletion, Failures, Messages
from unfinished_cluster import Acknowledged, Overdue
from unfinished_source import Source


def restricted(answer: Json, recorded: Json) -> Json:
    """An answer without the fields that the recorded answer does not have."""
    if isinstance(answer, dict) and isinstance(recorded, dict):
        return {key: restricted(value, recorded[key]) for key, value in answer.items() if key in recorded}
    if isinstance(answer, list) and isinstance(recorded, list) and len(answer) == len(recorded):
        return [restricted(*pair) for pair in zip(answer, recorded, strict=True)]
    return answer


def compare(node: Node, answers: Sequence[Json]) -> None:
    assert answers
    for expected in answers:
        status, body = node.send("GET", expected["path"])
        assert {"path": expected["path"], "status": status, "body": restricted(body, expected["body"])} == expected


class Recording:
    """An unpacked archive, and a node of this build whose webhooks go to `proxy`."""

    def __init__(self, directory: Path, proxy: Inbox) -> None:
        self.directory = directory
        self.proxy = proxy
        self.ports = free_ports(2)
        self.cluster = ["--cluster", f"1={HOST}:{self.ports[1]}"]
        self.nodes: list[Node] = []
        self.is_restored = False

    def unpack(self, archive: str, answers: str) -> None:
        unpack(COMPAT / f"{archive}.tar.gz", self.directory)
        self.recorded = json.loads((COMPAT / f"{answers}.json").read_text())
        # Both have the same work. They are stored differently only after a kill.
        self.copies = ("flushed", "logged") if archive.endswith("killed") else ("flushed",)
        # The release that upgraded an archive has sent its notification.
        self.unsent = [] if archive.endswith("upgraded") else [("unsent", "firing")]
        # The first release had no keys or tokens.
        self.token = self.recorded.get("token") or create_keys(BINARY, self.directory)
        self.arguments = self.recorded.get("serve", ["--node", "1", "--data", "data", *KEY_ARGUMENTS, *self.cluster])

    def restore(self, source: str, *options: str) -> None:
        """Restores a directory of the archive to a new cluster in `data`."""
        old = (self.directory / source).rename(self.directory / "old")
        result = run(
            BINARY, ["restore", "old", "--data", "data", "--node", "1", *self.cluster, *options], cwd=old.parent
        )
        assert result.returncode == 0, result.stderr
        expected = (
            "the source has feature level",
            "writes backups to a location of the old cluster",
            "need the key",
            "belongs to root",
        )
        warnings = [line for line in result.stderr.splitlines() if "warning" in line]
        assert [line for line in warnings if not any(text in line for text in expected)] == []
        self.arguments[-2:] = self.cluster
        self.is_restored = True
        # A restore leaves out the output of commands.
        if (old / "logs").exists():
            shutil.copytree(old / "logs", self.directory / "data/logs")

    def spawn(self) -> Node:
        arguments = [*self.arguments, "--webhook-proxy", self.proxy.url]
        node = Node(self.directory, arguments, self.ports, self.token, self.directory / "node.log")
        self.nodes.append(node)
        node.start(BINARY)
        return node

    def serve(self) -> Node:
        node = self.spawn()
        node.wait_until_ready()
        return node

    def upgrade(self) -> Node:
        """Starts a node, and lets it raise the level. Resumes a restored one."""
        node = self.serve()
        if self.is_restored:
            node.call("POST", "/v1/cluster/resume")
        wait_for("the newest level", lambda: node.get("/v1/cluster")["level"] == highest_level(BINARY))
        return node

    def open(self, *, has_logs: bool = True) -> Node:
        """Upgrades the data, and compares the node's responses with the recorded ones."""
        node = self.upgrade()
        answers = [one for one in self.recorded["answers"] if has_logs or not one["path"].endswith("/logs")]
        for answer in answers:
            if self.is_restored and answer["path"] == "/v1/audit?limit=1000":
                answer["body"]["items"].insert(0, {"did": "resume_cluster"})
        compare(node, answers)
        printed = node.trigger(DEFAULT, "print-secret")
        node.wait_for_run(DEFAULT, printed, "succeeded")
        assert "***" in str(node.get(f"{DEFAULT}/runs/{printed}/logs"))
        return node


@contextmanager
def new_recording(directory: Path) -> Iterator[Recording]:
    with inbox() as proxy:
        recording = Recording(directory, proxy)
        try:
            yield recording
        finally:
            for node in recording.nodes:
                node.kill()


@pytest.fixture
def recording(tmp_path: Path) -> Iterator[Recording]:
    with new_recording(tmp_path) as recording:
        yield recording


each_archive = pytest.mark.parametrize(
    ("archive", "source"), [("stopped", None), ("killed", None), ("killed", "data"), ("backup", "backup")]
)


def finish_level_16(recording: Recording, node: Node) -> None:
    approvals = "/v1/namespaces/flushed/approvals"
    wait_for("the approvals to be indexed", lambda: node.send("GET", approvals)[0] == 200)
    assert [(one["task"], one["step"]) for one in node.items(approvals)] == [("approval", "approve")]
    for name in recording.copies:
        Waiting(node, name).finish()

    expiring = Namespace(node, "expiring")
    # The worker that held this step never came back.
    assert expiring.work("abandoned", 1)["attempt"] == 2
    expiring.expect_end(expiring.only_run("abandoned"), 1)
    wait_for("the notification to be sent", lambda: not expiring.get("alerts/unsent").get("unsent"))
    assert [(one.body["alert"], one.body["status"]) for one in recording.proxy.requests] == recording.unsent


class Level17:
    """The tests of every release from level 17 on."""

    release: str

    @classmethod
    def unpack(cls, recording: Recording, archive: str) -> None:
        recording.unpack(f"{cls.release}/{archive}", f"{cls.release}/answers")

    def finish(self, recording: Recording, node: Node) -> None:
        for name in recording.copies:
            Jobs(node, f"{name}-jobs").finish()
            Workflows(node, f"{name}-workflows").finish()
        Source(node, "source").finish()
        assert DerivedIds(node, "ids").finish() == recording.recorded["occurrence_ids"]
        finish_level_16(recording, node)
        Delayed(node, "delayed").finish()
        DelayedJobs(node, "delayed-jobs").finish()

    def finish_short_lived(self, node: Node, name: str) -> None:
        work = ShortLived(node, f"{name}-short-lived")
        # From then on, only the hook knows its ids, and only the matches have their event.
        work.wait_until_events_expire()
        work.finish()

    @pytest.mark.short
    @each_archive
    def test_the_answers_stay_and_the_work_ends(self, recording: Recording, archive: str, source: str | None) -> None:
        self.unpack(recording, archive)
        if source:
            recording.restore(source)
        self.finish(recording, recording.open(has_logs=archive != "backup"))

    @pytest.mark.requires("cc")
    @each_archive
    def test_short_lived_rows_hold_a_day_later(self, recording: Recording, archive: str, source: str | None) -> None:
        self.unpack(recording, archive)
        next_day = datetime.fromisoformat(recording.recorded["recorded_at"]) + timedelta(days=1)
        with shifted_clock(next_day - datetime.now(UTC), recording.directory):
            if source:
                recording.restore(source)
            node = recording.upgrade()
        for name in recording.copies:
            self.finish_short_lived(node, name)

    @pytest.fixture(scope="class")
    @classmethod
    def shared(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Recording]:
        """One node for the tests that each use a namespace of their own."""
        with new_recording(tmp_path_factory.mktemp("recording")) as recording:
            cls.unpack(recording, "stopped")
            recording.upgrade()
            yield recording

    @pytest.fixture
    def node(self, shared: Recording) -> Node:
        return shared.nodes[0]

    def test_a_second_import_finds_its_tasks(self, node: Node) -> None:
        Imported(node, "imported").finish(BINARY)
        Imported(node, "imported").edit_variables(BINARY)

    def test_a_python_app_finds_its_tasks(self, node: Node) -> None:
        Synced(node, "python").finish(python_shop, python_package(CURRENT))

    @pytest.mark.requires("node", "npm")
    def test_a_typescript_app_finds_its_tasks(self, node: Node) -> None:
        Synced(node, "typescript").finish(typescript_shop, npm_package(CURRENT))

    @pytest.mark.requires("nats-server", "openssl")
    def test_a_source_goes_on_from_its_position(self, node: Node) -> None:
        source = Source(node, "source")
        source.finish()
        server = Nats()
        unpack(COMPAT / self.release / "nats.tar.gz", server.directory / "data")
        with server:
            source.resume(server)


each_language = pytest.mark.parametrize(
    "language",
    [
        "python",
        pytest.param("typescript", marks=pytest.mark.requires("node", "npm")),
        pytest.param("go", marks=pytest.mark.requires("go")),
    ],
)


def finish_orders(recording: Recording, language: str, client: str, project: Path) -> None:
    orders = Orders(recording.nodes[0], f"orders-{language}")
    assert orders.finish(orders_program(language, client, project)) == recording.recorded["step_keys"][language]


class Level18(Level17):
    """The tests of every release from level 18 on."""

    def finish(self, recording: Recording, node: Node) -> None:
        for name in recording.copies:
            Functions(node, f"{name}-functions").finish()
            Recovery(node, f"{name}-recovery").finish()
            FailedPart(node, f"{name}-parts").finish()
            Machines(node, f"{name}-machines").finish()
        super().finish(recording, node)
        DelayedFunctions(node, "delayed-functions").finish()

    def finish_short_lived(self, node: Node, name: str) -> None:
        super().finish_short_lived(node, name)
        ShortLivedMachines(node, f"{name}-short-lived-machines").finish()

    def test_imports_for_machines_keep_their_names(self, node: Node) -> None:
        ImportedMachines(node, "machines").finish(BINARY)

    def test_a_django_project_finds_its_tasks(self, node: Node) -> None:
        DjangoProject(node, "django").finish(python_package(CURRENT))

    @each_language
    def test_the_current_sdk_finishes_its_functions(self, shared: Recording, language: str, tmp_path: Path) -> None:
        finish_orders(shared, language, CURRENT, tmp_path)

    @pytest.fixture(scope="class")
    @classmethod
    def restored(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Recording]:
        with new_recording(tmp_path_factory.mktemp("recording")) as recording:
            cls.unpack(recording, "backup")
            recording.restore("backup")
            recording.upgrade()
            yield recording

    @each_language
    def test_the_released_sdk_finishes_its_functions(self, restored: Recording, language: str, tmp_path: Path) -> None:
        finish_orders(restored, language, RELEASED, tmp_path)


class TestB0a176d(Level18):
    release = "b0a176d"

    def finish(self, recording: Recording, node: Node) -> None:
        for name in recording.copies:
            Messages(node, f"{name}-messages").finish()
            Failures(node, f"{name}-failures").finish()
        super().finish(recording, node)

    def test_an_interrupted_deletion_ends(self, recording: Recording) -> None:
        recording.unpack("b0a176d/deletion", "b0a176d/deletion")
        Deletion(recording.upgrade(), "deletion").finish()


class TestE1d1429(Level18):
    release = "e1d1429"


class TestKilledCluster:
    """Three nodes of e1d1429. Node 3 lacks acknowledged writes, and only the leader, node 1, has the last write."""

    def recorded(self, field: str) -> Json:
        return json.loads((COMPAT / "e1d1429/cluster.json").read_text())[field]

    @pytest.fixture
    def proxy(self) -> Iterator[Inbox]:
        with inbox() as proxy:
            yield proxy

    @pytest.fixture
    def cluster(self, proxy: Inbox, tmp_path: Path) -> Iterator[Cluster]:
        unpack(COMPAT / "e1d1429/cluster.tar.gz", tmp_path)
        with recorded_cluster(tmp_path, self.recorded("token"), proxy.url) as cluster:
            yield cluster

    def finish(self, cluster: Cluster) -> None:
        for node in cluster.running().values():
            compare(node, self.recorded("answers"))
        Acknowledged(cluster.nodes[3], "acknowledged").finish()
        Overdue(cluster.nodes[3], "overdue").finish()
        cluster.compare_digests()

    def test_all_nodes_start(self, cluster: Cluster, proxy: Inbox) -> None:
        cluster.start(BINARY)
        cluster.wait_for_level(highest_level(BINARY))
        self.finish(cluster)
        assert [request.body for request in proxy.requests] == ["overdue"]

    def test_a_majority_starts_without_the_old_leader(self, cluster: Cluster, proxy: Inbox) -> None:
        cluster.start(BINARY, [2, 3])
        self.finish(cluster)
        cluster.expect_level(FLOOR)

        cluster.start(BINARY, [1])
        cluster.wait_for_level(highest_level(BINARY))
        cluster.compare_digests()
        assert cluster.nodes[1].send("GET", "/v1/namespaces/unacknowledged")[0] == 404
        assert [request.body for request in proxy.requests] == ["overdue"]


class Test2f2ea2f(Level17):
    release = "2f2ea2f"

    def test_the_work_ends_after_two_upgrades(self, recording: Recording) -> None:
        """b0a176d has opened this directory, and raised its level. The live runs began at level 17."""
        self.unpack(recording, "upgraded")
        self.finish(recording, recording.open())


class Test330acc1:
    delay = timedelta(minutes=2)
    """The wait of the delayed events. It does not count the gap of a restore, and is too long for a test."""
    each_restore = pytest.mark.parametrize(("archive", "source"), [("killed", "data"), ("backup", "backup")])

    @pytest.mark.short
    @pytest.mark.parametrize("archive", ["stopped", "killed"])
    def test_the_answers_stay_and_the_work_ends(self, recording: Recording, archive: str) -> None:
        recording.unpack(f"330acc1/{archive}", "330acc1/answers")
        node = recording.open()
        finish_level_16(recording, node)
        Delayed(node, "delayed").finish()

    @pytest.mark.short
    @each_restore
    def test_a_restore_keeps_the_answers_and_the_work(self, recording: Recording, archive: str, source: str) -> None:
        recording.unpack(f"330acc1/{archive}", "330acc1/answers")
        recording.restore(source)
        finish_level_16(recording, recording.open(has_logs=archive != "backup"))

    @pytest.mark.requires("cc")
    @each_restore
    def test_delayed_events_wait_after_a_restore(self, recording: Recording, archive: str, source: str) -> None:
        recording.unpack(f"330acc1/{archive}", "330acc1/answers")
        restored_at = datetime.now(UTC)
        recording.restore(source)
        node = recording.upgrade()
        delayed = Namespace(node, "delayed")

        def due_times() -> list[datetime]:
            matches = [one for task in ("remind", "reindex") for one in delayed.get(f"tasks/{task}/matches")["items"]]
            assert len(matches) == 2
            return [datetime.fromisoformat(one["due_at"]) for one in matches]

        # The leader moves a match when it finds it overdue.
        wait_for("the matches to move", lambda: min(due_times()) > restored_at)
        assert max(due_times()) <= datetime.now(UTC) + self.delay
        node.stop()
        with shifted_clock(self.delay, recording.directory):
            node = recording.serve()
        Delayed(node, "delayed").finish()


@pytest.mark.short
class TestA1c7896:
    @pytest.mark.parametrize("source", [None, "data"])
    @pytest.mark.parametrize("archive", ["stopped", "killed"])
    def test_the_answers_stay_and_history_is_added(
        self, recording: Recording, archive: str, source: str | None
    ) -> None:
        recording.unpack(f"a1c7896/{archive}", f"a1c7896/{archive}")
        if source:
            recording.restore(source)
        node = recording.open()
        for namespace in (DEFAULT, "/v1/namespaces/billing"):
            self.check_history(node, namespace, {one["path"]: one["body"] for one in recording.recorded["answers"]})

    def check_history(self, node: Node, namespace: str, recorded: dict[str, Json]) -> None:
        """The release kept no run index, results or history. After the upgrade, its runs and tasks have them."""
        finished = {}
        for task in node.get(f"{namespace}/tasks?include=status")["items"]:
            path = f"{namespace}/tasks/{task.get('name') or task['id']}"
            runs = [one for one in recorded[f"{path}/runs"]["items"] if one["state"] in ENDED]
            finished |= {one["id"]: one["state"] for one in runs}
            if runs:
                assert task["status"]["last_finished_at"] >= max(one["finished_at"] for one in runs), path
            else:
                assert task["status"]["last_success"] is None, path
            [version] = node.get(f"{path}/versions")["items"]
            assert version["version"] == task["version"], path
            assert node.get(f"{path}/versions/{task['version']}")["target"] == task["target"], path
        assert "failed" in finished.values()

        def listed() -> dict[str, str]:
            return {one["id"]: one["state"] for one in node.items(f"{namespace}/runs")}

        wait_for("the finished runs to be indexed", lambda: finished.items() <= listed().items())
        failed = {one["id"] for one in node.get(f"{namespace}/runs?state=failed")["items"]}
        assert failed & finished.keys() == {one for one, state in finished.items() if state == "failed"}


@pytest.mark.short
class Test60dc9e7:
    @pytest.mark.parametrize("archive", ["stopped", "flushed", "killed"])
    def test_a_restore_migrates_the_data(self, recording: Recording, archive: str) -> None:
        recording.unpack(f"60dc9e7/{archive}", f"60dc9e7/{archive}")
        refused = recording.spawn()
        assert refused.process is not None and refused.process.wait(DEADLINE_SECONDS) != 0
        assert "campanile restore" in refused.log.read_text()

        recording.restore("data", "--hold")
        node = recording.serve()
        compare(node, recording.recorded["answers"])
        assert node.get(f"{DEFAULT}/tasks/versions/versions/3")["payload"] == {"version": 3}

        # Its receiver no longer exists.
        [retrying] = node.items(f"{DEFAULT}/tasks/retrying/runs")
        assert node.call("POST", f"{DEFAULT}/runs/{retrying['id']}/cancel")["state"] == "cancelled"
        resume = run(BINARY, ["--endpoint", f"{HOST}:{node.port}", "--token", node.token, "cluster", "resume"])
        assert resume.returncode == 0, resume.stderr
        requests = recording.proxy.requests
        daily = wait_for("a webhook", lambda: [one for one in requests if one.headers["campanile-task"] == "daily"])
        headers = daily[0].headers
        assert headers["webhook-id"] == headers["campanile-occurrence-id"]
        assert int(headers["campanile-fencing-token"]) > retrying["fencing_token"]
        node.wait_for_run(DEFAULT, headers["campanile-run-id"], "succeeded")
        triggered = node.trigger(DEFAULT, "daily")
        node.wait_for_run(DEFAULT, triggered, "succeeded")
        assert node.get(f"{DEFAULT}/runs/{triggered}")["version"] == 2

    def test_an_idempotency_key_replays(self, recording: Recording) -> None:
        recording.unpack("60dc9e7/idempotent", "60dc9e7/idempotent")
        recording.restore("data")
        node = recording.serve()
        answer = recording.recorded["answer"]
        assert restricted(node.call(**recording.recorded["request"]), answer) == answer
        assert len(node.items(f"{DEFAULT}/tasks")) == 1
