"""Backups to directories and to S3: their content, their retention, and what happens when writing them fails."""

import os
import resource
import signal
import subprocess
from pathlib import Path

import pytest

from support.backups import BUCKET, BackupCase, exchange, files
from support.case import QUEUE
from support.harness import (
    BINARY,
    DEFAULT,
    HOST,
    Receiver,
    environment,
    wait_for,
)


class Directory(BackupCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.put("first")

    def test_a_backup_has_the_digest_of_the_cluster_at_its_index(self):
        def at_one_index():
            backup = self.backup("--keep", "1")
            digest = self.node.get("/v1/cluster/digest")
            return backup["index"] == digest["index"] and (backup, digest)

        backup, digest = wait_for("a backup without a later write", at_one_index)
        self.assertEqual((backup["digest"], backup["tasks"]), (digest["digest"], 1))
        self.node.kill()
        self.assertEqual(self.json("backup", "list", self.location), [backup])
        self.assertEqual(self.json("backup", "verify", self.location), [backup | {"state": "verified"}])
        self.assertEqual({path.stat().st_mode & 0o777 for path in files(self.location)}, {0o600})

    def test_each_damaged_or_missing_file_is_noticed(self):
        for number in range(70):
            self.put(f"large-{number}", payload="x" * 250_000)
        folder = self.backup()["path"]
        originals = files(folder)
        self.assertGreater(len(originals), 2, "the backup must have several parts")
        for path, content in originals.items():
            half = len(content) // 2
            flipped = content[:half] + bytes([content[half] ^ 1]) + content[half + 1 :]
            for kind, damaged in {"flipped": flipped, "truncated": content[:half], "missing": None}.items():
                with self.subTest(file=path.name, damage=kind):
                    path.write_bytes(damaged) if damaged else path.unlink()
                    self.assertIn(path.name, self.cli("backup", "verify", self.location, status=1))
                    self.assertIn(path.name, self.restore_node(self.location, "new", status=1))
                    self.assertFalse((self.directory / "new").exists())
            path.write_bytes(content)
        self.restore(folder)
        self.assertEqual(self.node.get("/v1/cluster")["tasks"], 71)
        self.assertEqual(self.node.get(f"{DEFAULT}/tasks/large-69")["payload"], "x" * 250_000)

    def test_a_full_disk_or_a_kill_leaves_the_previous_backup(self):
        previous = self.backup()
        before = files(self.location)
        self.put("second")

        def back_up_with_small_files(on_limit):
            def limit():
                signal.signal(signal.SIGXFSZ, on_limit)
                resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
                resource.setrlimit(resource.RLIMIT_FSIZE, (100, 100))

            command = [BINARY, "-e", f"{HOST}:{self.node.port}", "--token", self.token, "backup", "create"]
            command += [self.location, "--keep", "1"]
            options = {"env": environment(), "preexec_fn": limit, "capture_output": True, "text": True}
            return subprocess.run(command, check=False, **options)

        full = back_up_with_small_files(signal.SIG_IGN)
        self.assertEqual(full.returncode, 1)
        self.assertRegex(full.stderr, "no backup was written: cannot write .*File too large")
        self.assertEqual(files(self.location), before)
        with self.subTest("no empty folder stays"):
            self.assertEqual(os.listdir(self.location), [previous["id"]])

        self.assertEqual(back_up_with_small_files(signal.SIG_DFL).returncode, -signal.SIGXFSZ)
        self.assertEqual(list(self.verified().values()), ["verified", "incomplete"])
        self.assertRegex(self.restore_node(self.location, "new"), f"(?s)(?=.*is incomplete).*{previous['id']}")

    def test_the_backups_of_another_cluster_are_not_touched(self):
        self.backup()
        before = files(self.location)
        self.restore(self.location)
        self.assertIn("another cluster", self.cli("backup", "create", self.location, "--keep", "1", status=1))
        self.assertEqual(files(self.location), before)

    def test_backups_need_the_cluster_permission(self):
        self.node.call("PUT", "/v1/roles/author", {"rights": ["read", "write", "run"]})
        token = self.node.call("POST", "/v1/tokens", {"name": "author", "grants": [{"role": "author"}]})["secret"]
        path = f"{DEFAULT}/tasks/backup"
        task = {"target": {"backup": {"to": self.location}}}
        self.assertEqual(self.send_as(token, "POST", "/v1/cluster/dumps")[0], 403)
        self.assertEqual(self.send_as(token, "PUT", path, task)[0], 403)
        self.assertEqual(self.send_as(token, "PUT", path, {"target": QUEUE})[0], 201)

    def test_only_the_cluster_permission_starts_or_stops_a_backup_task(self):
        self.node.call("PUT", "/v1/roles/author", {"rights": ["read", "write", "run"]})
        token = self.node.call("POST", "/v1/tokens", {"name": "author", "grants": [{"role": "author"}]})["secret"]
        self.node.call("PUT", f"{DEFAULT}/calendars/off", {"dates": ["12-25"]})
        schedule = {"cron": "0 0 1 1 *", "except_in": "off"}
        self.put("backup", {"backup": {"to": self.location, "keep": 1}}, schedules=[schedule])
        run_id = self.ended("backup", "succeeded")["id"]
        before = files(self.location)
        for method, path, body in [
            ("POST", "tasks/backup/trigger", None),
            ("POST", "tasks/backup/trigger", {"delay": "1h"}),
            ("POST", "tasks/backup/pause", None),
            ("POST", "tasks/backup/backfills", {"from": "2020-01-01T00:00:00Z"}),
            ("POST", f"runs/{run_id}/retry", {"force": True}),
            ("PUT", "tasks/backup", {"target": QUEUE}),
            ("PUT", "tasks/other", {"target": QUEUE, "on_success": "backup"}),
            ("PUT", "tasks/other", {"target": {"workflow": {"steps": {"a": {"task": "backup"}}}}}),
            ("PUT", "calendars/off", {"dates": ["01-01"]}),
            ("DELETE", "tasks/backup", None),
        ]:
            with self.subTest(method=method, path=path, body=body):
                status, problem = self.send_as(token, method, f"{DEFAULT}/{path}", body)
                self.assertEqual(status, 403, problem)
                self.assertIn("writes backups", problem["detail"])
        self.assertEqual((files(self.location), len(self.runs("backup"))), (before, 1))
        self.assertEqual(self.send_as(token, "GET", f"{DEFAULT}/tasks/backup")[1]["state"], "active")
        self.assertEqual(self.send_as(token, "POST", f"{DEFAULT}/tasks/first/trigger")[0], 202)
        self.put("backup")
        self.assertEqual(self.send_as(token, "POST", f"{DEFAULT}/tasks/backup/trigger")[0], 202)

    @pytest.mark.long
    def test_a_task_that_named_a_backup_task_in_advance_cannot_trigger_it(self):
        self.node.call("PUT", "/v1/roles/author", {"rights": ["read", "write", "run"]})
        token = self.node.call("POST", "/v1/tokens", {"name": "author", "grants": [{"role": "author"}]})["secret"]
        early = {"target": {"workflow": {"steps": {"a": {"task": "later"}}}}, "on_end": "later"}
        self.assertEqual(self.send_as(token, "PUT", f"{DEFAULT}/tasks/early", early)[0], 201)
        later = {"target": {"backup": {"to": self.location}}, "pause_on_failure": 1}
        written = self.node.call("PUT", f"{DEFAULT}/tasks/later", later)
        [warning] = [warning for warning in written["warnings"] if warning["code"] == "backup_triggered"]
        self.assertIn('"early"', warning["message"])

        run_id = self.send_as(token, "POST", f"{DEFAULT}/tasks/early/trigger")[1]["run"]
        [refused] = wait_for("the successor", lambda: self.runs("later"))
        [step] = self.node.call("GET", f"{DEFAULT}/runs/{run_id}/steps")["items"]
        self.assertEqual((step["state"], refused["state"], len(self.runs("later"))), ("failed", "failed", 1))
        self.assertIn("without the permission `cluster`", step["why"])
        self.assertEqual(self.node.call("GET", f"{DEFAULT}/tasks/later")["state"], "active")

        self.node.call("PUT", f"{DEFAULT}/tasks/early", early)
        self.ended("early", "succeeded")

    def test_keep_for_keeps_young_backups_beyond_the_count(self):
        young = {self.backup("--keep", "1", "--keep-for", "1h")["id"] for _ in range(3)}
        self.assertEqual(set(self.verified()), young)
        self.cli("task", "create", "backup", "--backup", self.location, "--keep-backups=1", "--keep-backups-for=1h")
        self.assertEqual(self.ended("backup", "succeeded")["output"]["deleted"], 0)
        self.cli("task", "update", "backup", "--keep-backups=1", "--keep-backups-for=1ms")
        scheduled = self.ended("backup", "succeeded")["output"]
        self.assertEqual(scheduled["deleted"], 1)
        self.assertEqual(set(self.verified()), {*young, Path(scheduled["backup"]).name}, "a task deletes only its own")
        newest = self.backup("--keep-for", "1ms")["id"]
        self.assertEqual(set(self.verified()), {newest, Path(scheduled["backup"]).name})

    def test_invalid_targets_are_rejected(self):
        for field, target in (("to", {"to": "relative"}), ("keep", {"to": self.location, "keep": 0})):
            status, problem = self.node.send("PUT", f"{DEFAULT}/tasks/backup", {"target": {"backup": target}})
            self.assertEqual((status // 100, problem["field"]), (4, f"target.backup.{field}"))

    def test_a_backup_task_that_cannot_write_fails_with_the_reason(self):
        Path(self.location).touch()
        self.put("backup", {"backup": {"to": self.location}}, retry={"max_attempts": 1})
        self.assertIn(self.location, self.ended("backup", "failed")["attempts"][0]["error"])
        self.assertRegex(self.doctor(), f"its latest backup, run r.*{self.location}")


class Scheduled(BackupCase):
    def check_retention(self):
        self.start("--labels", "backups=yes")
        target = {"backup": {"to": self.location, "keep": 2, "labels": {"backups": "yes"}}}
        self.put("backup", target, schedules=[{"every": "300ms"}], remaining=4, overlap="skip")
        wait_for("four backups", lambda: [run["state"] for run in self.runs("backup")] == ["succeeded"] * 4)
        newest = [self.node.get(f"{DEFAULT}/runs/{run['id']}")["output"]["backup"] for run in self.runs("backup")[:2]]
        self.assertEqual(self.verified(), {Path(path).name: "verified" for path in newest})

    def test_a_directory_keeps_the_newest_backups_and_other_files(self):
        other = Path(self.location, "notes.txt")
        other.parent.mkdir()
        other.touch()
        self.check_retention()
        self.assertTrue(other.exists())
        self.assertEqual(len(os.listdir(self.location)), 3)

    def test_a_bucket_keeps_the_newest_backups(self):
        self.use_minio()
        self.check_retention()


class Bucket(BackupCase):
    def refuse(self, is_refused):
        """Puts a proxy before MinIO, which answers 503 if `is_refused(method, path)`."""

        def forward(request):
            if is_refused(request.method, request.path):
                return 503, b"", {}
            status, body = exchange(self.s3_port, request.method, request.path, request.body, dict(request.headers))
            return status, body, {}

        os.environ["AWS_ENDPOINT_URL"] = self.enterContext(Receiver(forward)).url

    def test_a_busy_server_is_retried_and_then_reported(self):
        self.use_minio()
        self.start()
        refusals = ["GET", "PUT", "PUT"]
        self.refuse(lambda method, _: method in refusals and not refusals.remove(method))
        previous = self.backup()
        self.assertEqual(refusals, [])

        self.refuse(lambda method, path: method == "PUT" and "manifest" in path)
        error = self.cli("backup", "create", self.location, "--keep", "1", status=1)
        self.assertRegex(error, f"no backup was written: PUT {BUCKET}/.*503")
        self.assertNotIn("X-Amz", error)
        self.assertEqual(self.verified(), {previous["id"]: "verified"})

        self.assertIn("NoSuchBucket", self.cli("backup", "list", "s3://absent", status=1))
        os.environ["AWS_SECRET_ACCESS_KEY"] = "wrong"
        self.assertIn("403", self.cli("backup", "list", self.location, status=1))
        del os.environ["AWS_SECRET_ACCESS_KEY"]
        self.assertIn("AWS_SECRET_ACCESS_KEY", self.cli("backup", "list", self.location, status=2))
