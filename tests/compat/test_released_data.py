"""This build opens or restores the data of earlier releases, gives the same responses, and finishes their work."""

import json
import shutil
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from clients import COMPAT, unpack
from deployed import Imported, Synced, python_shop, typescript_shop
from harness import (
    BINARY,
    DEADLINE_SECONDS,
    DEFAULT,
    ENDED,
    HOST,
    KEY_ARGUMENTS,
    ROOT,
    Json,
    Node,
    create_keys,
    free_ports,
    highest_level,
    run,
    wait_for,
)
from inbox import Inbox, inbox
from javascript import typescript_sdk
from servers import Nats
from shifted_clock import shifted_clock
from unfinished import Delayed, Namespace, Waiting
from unfinished_17 import DelayedJobs, DerivedIds, Jobs, ShortLived, Workflows
from unfinished_source import Source


def restricted(answer: Json, recorded: Json) -> Json:
    """An answer without the fields that the recorded answer does not have."""
    if isinstance(answer, dict) and isinstance(recorded, dict):
        return {key: restricted(value, recorded[key]) for key, value in answer.items() if key in recorded}
    if isinstance(answer, list) and isinstance(recorded, list) and len(answer) == len(recorded):
        return [restricted(*pair) for pair in zip(answer, recorded, strict=True)]
    return answer


class Recording:
    """An unpacked archive, and a node of this build whose webhooks go to `proxy`."""

    def __init__(self, directory: Path, proxy: Inbox) -> None:
        self.directory = directory
        self.proxy = proxy
        self.ports = free_ports(2)
        self.cluster = ["--cluster", f"1={HOST}:{self.ports[1]}"]
        self.nodes: list[Node] = []

    def unpack(self, archive: str, answers: str) -> None:
        unpack(COMPAT / f"{archive}.tar.gz", self.directory)
        self.recorded = json.loads((COMPAT / f"{answers}.json").read_text())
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
        expected = ("the source has feature level", "writes backups to a location of the old cluster", "need the key")
        warnings = [line for line in result.stderr.splitlines() if "warning" in line]
        assert [line for line in warnings if not any(text in line for text in expected)] == []
        self.arguments[-2:] = self.cluster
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
        """Starts a node, and lets it raise the level."""
        node = self.serve()
        wait_for("the newest level", lambda: node.get("/v1/cluster")["level"] == highest_level(BINARY))
        return node

    def open(self, *, has_logs: bool = True) -> Node:
        """Upgrades the data, and compares the node's responses with the recorded ones."""
        node = self.upgrade()
        self.compare(node, [one for one in self.recorded["answers"] if has_logs or not one["path"].endswith("/logs")])
        printed = node.trigger(DEFAULT, "print-secret")
        node.wait_for_run(DEFAULT, printed, "succeeded")
        assert "***" in str(node.get(f"{DEFAULT}/runs/{printed}/logs"))
        return node

    def compare(self, node: Node, answers: Sequence[Json]) -> None:
        assert answers
        for expected in answers:
            status, body = node.send("GET", expected["path"])
            assert {"path": expected["path"], "status": status, "body": restricted(body, expected["body"])} == expected


@pytest.fixture
def recording(tmp_path: Path) -> Iterator[Recording]:
    with inbox() as proxy:
        recording = Recording(tmp_path, proxy)
        yield recording
        for node in recording.nodes:
            node.kill()


each_archive = pytest.mark.parametrize(
    ("archive", "source"), [("stopped", None), ("killed", None), ("killed", "data"), ("backup", "backup")]
)


def finish_level_16(recording: Recording, node: Node) -> None:
    approvals = "/v1/namespaces/flushed/approvals"
    wait_for("the approvals to be indexed", lambda: node.send("GET", approvals)[0] == 200)
    assert [(one["task"], one["step"]) for one in node.items(approvals)] == [("approval", "approve")]
    Waiting(node, "flushed").finish()
    Waiting(node, "logged").finish()
    Delayed(node, "delayed").finish()

    expiring = Namespace(node, "expiring")
    # The worker that held this step never came back.
    assert expiring.work("abandoned", 1)["attempt"] == 2
    expiring.expect_end(expiring.only_run("abandoned"), 1)
    wait_for("the notification to be sent", lambda: not expiring.get("alerts/unsent").get("unsent"))
    assert [(one.body["alert"], one.body["status"]) for one in recording.proxy.requests] == [("unsent", "firing")]


class Test2f2ea2f:
    @each_archive
    def test_the_answers_stay_and_the_work_ends(self, recording: Recording, archive: str, source: str | None) -> None:
        recording.unpack(f"2f2ea2f/{archive}", "2f2ea2f/answers")
        if source:
            recording.restore(source)
        node = recording.open(has_logs=archive != "backup")
        for name in ("flushed", "logged"):
            Jobs(node, f"{name}-jobs").finish()
            Workflows(node, f"{name}-workflows").finish()
        Source(node, "source").finish()
        assert DerivedIds(node, "ids").finish() == recording.recorded["occurrence_ids"]
        finish_level_16(recording, node)
        DelayedJobs(node, "delayed-jobs").finish()

    @pytest.mark.requires("cc")
    @each_archive
    def test_short_lived_rows_hold_a_day_later(self, recording: Recording, archive: str, source: str | None) -> None:
        recording.unpack(f"2f2ea2f/{archive}", "2f2ea2f/answers")
        next_day = datetime.fromisoformat(recording.recorded["recorded_at"]) + timedelta(days=1)
        with shifted_clock(next_day - datetime.now(UTC), recording.directory):
            if source:
                recording.restore(source)
            node = recording.upgrade()
        for name in ("flushed", "logged"):
            work = ShortLived(node, f"{name}-short-lived")
            # From then on, only the hook knows its ids, and only the matches have their event.
            work.wait_until_events_expire()
            work.finish()

    @pytest.fixture
    def node(self, recording: Recording) -> Node:
        recording.unpack("2f2ea2f/stopped", "2f2ea2f/answers")
        return recording.upgrade()

    def test_a_second_import_finds_its_tasks(self, node: Node) -> None:
        Imported(node, "imported").finish(BINARY)
        Imported(node, "imported").edit_variables(BINARY)

    def test_a_python_app_finds_its_tasks(self, node: Node) -> None:
        Synced(node, "python").finish(python_shop, ROOT / "sdk/python/src")

    @pytest.mark.requires("node", "npm")
    def test_a_typescript_app_finds_its_tasks(self, node: Node) -> None:
        Synced(node, "typescript").finish(typescript_shop, typescript_sdk())

    @pytest.mark.requires("nats-server", "openssl")
    def test_a_source_goes_on_from_its_position(self, node: Node) -> None:
        source = Source(node, "source")
        source.finish()
        server = Nats()
        unpack(COMPAT / "2f2ea2f/nats.tar.gz", server.directory / "data")
        with server:
            source.resume(server)


class Test330acc1:
    @each_archive
    def test_the_answers_stay_and_the_work_ends(self, recording: Recording, archive: str, source: str | None) -> None:
        recording.unpack(f"330acc1/{archive}", "330acc1/answers")
        if source:
            recording.restore(source)
        finish_level_16(recording, recording.open(has_logs=archive != "backup"))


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


class Test60dc9e7:
    @pytest.mark.parametrize("archive", ["stopped", "flushed", "killed"])
    def test_a_restore_migrates_the_data(self, recording: Recording, archive: str) -> None:
        recording.unpack(f"60dc9e7/{archive}", f"60dc9e7/{archive}")
        refused = recording.spawn()
        assert refused.process is not None and refused.process.wait(DEADLINE_SECONDS) != 0
        assert "campanile restore" in refused.log.read_text()

        recording.restore("data", "--hold")
        node = recording.serve()
        recording.compare(node, recording.recorded["answers"])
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
        request, answer = recording.recorded["request"], recording.recorded["answer"]
        assert restricted(node.call(**request), answer) == answer
        assert len(node.items(f"{DEFAULT}/tasks")) == 1
