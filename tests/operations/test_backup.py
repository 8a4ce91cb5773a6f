"""Backups to directories and to S3: their content, their retention, and what happens when writing them fails."""

import json
import os
import resource
import signal
import subprocess
import threading
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock

import pytest

from support.case import BINARY, QUEUE, Case
from support.harness import (
    DEADLINE_SECONDS,
    DEFAULT,
    HOST,
    KEY_ARGUMENTS,
    environment,
    free_ports,
    run,
    unique,
    wait_for,
)
from support.programs import require

BUCKET = "s3://backups/prod"


def files(directory):
    return {path: path.read_bytes() for path in Path(directory).rglob("*") if path.is_file()}


def exchange(port, *request):
    with closing(HTTPConnection(HOST, port, timeout=DEADLINE_SECONDS)) as connection:
        connection.request(*request)
        response = connection.getresponse()
        return response.status, response.read()


class BackupCase(Case):
    maxDiff = None

    def setUp(self):
        super().setUp()
        self.location = str(self.directory / "backups")
        # No test may reach a real bucket, whatever the caller's variables say.
        variables = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        [self.s3_port] = free_ports(1)
        variables |= {"AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": unique()}
        variables |= {"AWS_ENDPOINT_URL": f"http://{HOST}:{self.s3_port}"}
        self.enterContext(mock.patch.dict(os.environ, variables, clear=True))

    def use_minio(self):
        """Starts MinIO, and makes its bucket `self.location`."""
        require("minio")
        (self.directory / "minio/backups").mkdir(parents=True)
        variables = environment() | {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "HOME": str(self.directory)}
        variables |= {"MINIO_ROOT_USER": "tester", "MINIO_ROOT_PASSWORD": os.environ["AWS_SECRET_ACCESS_KEY"]}
        command = ["minio", "server", self.directory / "minio", "--address", f"{HOST}:{self.s3_port}"]
        minio = subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(minio.wait)
        self.addCleanup(minio.kill)

        def is_ready():
            with suppress(OSError):
                return exchange(self.s3_port, "GET", "/minio/health/cluster")[0] == 200

        wait_for("MinIO", is_ready)
        self.location = BUCKET

    def json(self, *arguments):
        return json.JSONDecoder().raw_decode(self.cli("--json", *arguments))[0]

    def backup(self, *options):
        return self.json("backup", "create", self.location, *options)

    def verified(self):
        """The state of each backup in the location, by its id."""
        return {backup["id"]: backup["state"] for backup in self.json("backup", "verify", self.location)}

    def restore_node(self, source, data, *options, node=1, cluster=f"1={HOST}:7801", status=0):
        own = ["--data", self.directory / data, "--node", str(node), "--cluster", cluster]
        return self.cli("restore", source, *own, *options, status=status)

    def restore(self, source, *options, count=1, serve=KEY_ARGUMENTS):
        """Kills the cluster, and starts one that is restored from `source`. `self.node` is its first node."""
        for node in self.nodes:
            node.kill()
        ports, self.nodes = free_ports(2 * count), []
        self.cluster = ",".join(f"{n + 1}={HOST}:{ports[2 * n + 1]}" for n in range(count))
        for n in range(count):
            data = unique()
            self.restore_node(source, data, *options, node=n + 1, cluster=self.cluster)
            own = ["--node", str(n + 1), "--data", data, "--cluster", self.cluster, *serve]
            self.nodes.append(self.spawn(own, ports[2 * n : 2 * n + 2]))
        self.node = self.nodes[0]
        for node in self.nodes:
            node.wait_until_ready()

    def start_held(self, *arguments):
        """Starts an empty cluster that is held. Nothing fires in it before a backup, however slow that is."""
        self.start()
        empty = str(self.directory / "empty")
        self.cli("backup", "create", empty)
        self.restore(empty, "--hold", serve=(*KEY_ARGUMENTS, *arguments))

    def doctor(self):
        return run(BINARY, ["-e", f"{HOST}:{self.node.port}", "--token", self.token, "doctor"]).stdout

    def names(self):
        return {task["name"] for task in self.node.items(f"{DEFAULT}/tasks")}


class Directory(BackupCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.put("first")

    def test_a_backup_has_the_digest_of_the_cluster_at_its_index(self):
        def at_one_index():
            backup, digest = self.backup("--keep", "1"), self.node.get("/v1/cluster/digest")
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
        previous, before = self.backup(), files(self.location)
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
        path, task = f"{DEFAULT}/tasks/backup", {"target": {"backup": {"to": self.location}}}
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
        self.cli("task", "update", "backup", "--keep-backups=2", "--keep-backups-for=1ms")
        self.assertEqual(self.ended("backup", "succeeded")["output"]["deleted"], 3)
        newest = self.backup("--keep-for", "1ms")["id"]
        self.assertEqual(list(self.verified()), [newest])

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
        port = self.s3_port

        class Handler(BaseHTTPRequestHandler):
            def forward(self):
                body, status, answer = self.rfile.read(int(self.headers.get("content-length", 0))), 503, b""
                if not is_refused(self.command, self.path):
                    status, answer = exchange(port, self.command, self.path, body, dict(self.headers))
                self.send_response(status)
                self.send_header("content-length", str(len(answer)))
                self.end_headers()
                self.wfile.write(answer)

            do_GET = do_PUT = do_DELETE = forward

            def log_message(self, *_):
                pass

        server = self.enterContext(ThreadingHTTPServer((HOST, 0), Handler))
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        self.addCleanup(server.shutdown)
        os.environ["AWS_ENDPOINT_URL"] = f"http://{HOST}:{server.server_port}"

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
