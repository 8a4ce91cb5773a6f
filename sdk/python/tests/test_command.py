"""`python -m campanile`: the worker with and without processes, and sync."""

import contextlib
import http.client
import io
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path
from unittest import mock

from campanile.__main__ import main
from command_app import exists
from sdk_support import SDK, Case, problem, wait
from support.harness import DEADLINE_SECONDS, HOST, wait_for


class CommandCase(Case):
    def setUp(self):
        super().setUp()
        self.source = Path(shutil.copy(SDK / "tests/command_app.py", self.directory / "jobs.py"))
        self.log = self.directory / "log"

    def command(self, arguments, endpoint=None, program=("-m", "campanile")):
        variables = {
            **os.environ,
            "PYTHONPATH": str(SDK / "src"),
            "CAMPANILE_ENDPOINT": endpoint or self.endpoint,
            "CAMPANILE_NAMESPACE": self.options["namespace"],
            "CAMPANILE_TOKEN": self.node.token,
        }
        with self.log.open("w") as log:
            process = subprocess.Popen(
                [sys.executable, *program, *arguments.split()],
                cwd=self.directory,
                env=variables,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.enterContext(process)
        self.addCleanup(process.kill)
        self.addCleanup(lambda: print(self.log.read_text()))
        return process

    def work(self, arguments, **options):
        process = self.command(f"worker jobs:make --sync {arguments}", **options)
        self.logged("the worker starts")
        return process

    def logged(self, pattern):
        return wait_for(pattern, lambda: re.search(pattern, self.log.read_text()))

    def enqueue(self, task, payload=None):
        return self.client.trigger(task, payload)["run"]

    def result(self, task, payload=None):
        return self.ended(self.enqueue(task, payload))["output"]

    def started(self):
        wait_for("the handler", (self.directory / "started").exists)
        return list(map(int, (self.directory / "started").read_text().split()))

    def health(self, path):
        port = int(self.logged(r"health +http://127.0.0.1:(\d+)")[1])
        with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=DEADLINE_SECONDS)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode().strip()


class Command(CommandCase):
    def test_bad_arguments_are_explained(self):
        self.enterContext(mock.patch.object(sys, "path", sys.path.copy()))
        self.enterContext(mock.patch("campanile.__main__.configure_logging"))
        for arguments, status, message in (
            ("jobs", 2, "such as shop.jobs:app"),
            ("a:b --processes 0", 2, "a positive integer"),
            ("a:b --processes 2 --concurrency 2", 2, "not both"),
            ("a:b --max-jobs 5", 2, "need --processes"),
            ("a:b --max-memory 5", 2, "a size with a unit"),
            ("a:b --health 70000", 2, "at most 65535"),
            ("a:b --lease soon", 2, "such as 5m"),
            ("no_such.jobs:app", 1, "no module 'no_such.jobs'"),
            ("command_app:ap", 1, "no attribute 'ap'"),
            ("command_app:version", 1, "got <Task version>"),
            ("command_app:exists", 1, "without arguments"),
            ("command_app:app --queues q=101", 1, "from 1 to 100"),
            (f"command_app:app --health {HOST}:{self.node.port}", 1, "cannot listen"),
        ):
            with contextlib.redirect_stderr(io.StringIO()) as printed:
                self.assertEqual(main(["worker", *arguments.split()]), status, arguments)
            self.assertIn(message, printed.getvalue())

    def test_sync_reports_and_fails_if_it_skips_a_task(self):
        self.client.put_task("version", queue="q")
        self.assertEqual(self.command("sync jobs:app --dry-run").wait(DEADLINE_SECONDS), 1)
        self.assertIn("skipped   version\ncreated   grow\n", self.log.read_text())
        self.assertEqual(self.command("sync jobs:app --force").wait(DEADLINE_SECONDS), 0)
        self.assertIn("updated   version\ncreated   grow\n", self.log.read_text())

    def test_health_follows_the_cluster_and_the_drain(self):
        refused = {"claims"}
        url, _ = self.proxy(
            lambda path, _, forward: problem(403, "forbidden", False) if path.split("/")[-1] in refused else forward()
        )
        worker = self.work("--health 0 --queues q=3,other", endpoint=url)
        self.logged(r"queues +q=3, other \(in turns\)")
        self.logged("a claim failed")
        self.assertEqual(self.health("/readyz"), (503, "the worker does not reach the cluster"))
        self.assertEqual(self.health("/healthz"), (200, "ok"))
        refused.clear()
        run = self.enqueue("wait", True)
        self.assertEqual(self.started(), [worker.pid])
        self.assertEqual(self.health("/readyz"), (200, "ok"))
        worker.terminate()
        wait_for("the drain", lambda: self.health("/readyz") == (503, "the worker is draining"))
        (self.directory / "proceed").touch()
        self.assertEqual(worker.wait(DEADLINE_SECONDS), 0)
        self.assertIn("the worker drains; running jobs: 1", self.log.read_text())
        self.ended(run)

    def test_sighup_drains_unless_it_is_ignored(self):
        program = "import signal, campanile.__main__ as m; signal.signal(signal.SIGHUP, signal.{}); m.main()"
        ignoring = self.work("", program=("-c", program.format("SIG_IGN")))
        self.result("version")
        ignoring.send_signal(signal.SIGHUP)
        self.assertEqual([self.result("version") for _ in range(2)], [1, 1])
        ignoring.terminate()
        ignoring.wait(DEADLINE_SECONDS)
        worker = self.work("", program=("-c", program.format("SIG_DFL")))
        run = self.enqueue("wait", True)
        self.started()
        worker.send_signal(signal.SIGHUP)
        self.logged("the worker drains")
        (self.directory / "proceed").touch()
        self.assertEqual((worker.wait(DEADLINE_SECONDS), self.ended(run)["output"]), (0, 1))

    def test_reload_drains_and_survives_a_syntax_error(self):
        worker = self.work("--reload")
        run = self.enqueue("wait", True)
        self.started()
        source = self.source.read_text()
        self.source.write_text("def (")
        self.logged("the worker drains")
        (self.directory / "proceed").touch()
        self.assertEqual(self.ended(run)["output"], 1)
        self.logged("(?s)SyntaxError.*starts again when a file changes")
        self.source.write_text(source.replace("VERSION = 1", "VERSION = 2"))
        self.assertEqual(self.result("version"), 2)
        os.killpg(worker.pid, signal.SIGINT)
        self.assertEqual(worker.wait(DEADLINE_SECONDS), 0)


class Processes(CommandCase):
    def test_a_job_has_all_features_and_finishes_when_every_process_is_signalled(self):
        worker = self.work("--processes 1")
        run = self.enqueue("resume", "é" * 30_000)
        self.assertEqual(self.ended(run)["output"], [30_000, 2, True])
        self.assertIn("resumed 2", str(self.client.run_logs(run)))
        run = self.enqueue("wait", True)
        self.started()
        self.client.cancel_run(run, grace=600)
        self.ended(run, "cancelled")
        (self.directory / "started").unlink()
        run = self.enqueue("wait", True)
        [child] = self.started()
        wait_for("the progress", lambda: "'progress': 0.5" in str(self.client.get_run(run)))
        os.killpg(worker.pid, signal.SIGINT)
        for pid in (child, os.getsid(child)):
            os.kill(pid, signal.SIGTERM)
            os.kill(pid, signal.SIGHUP)
        self.logged("the worker drains")
        (self.directory / "proceed").touch()
        self.assertEqual(worker.wait(DEADLINE_SECONDS), 0)
        self.assertEqual(self.ended(run)["output"], 1)
        self.assertFalse(exists(child))

    def test_a_process_has_the_flags_of_the_workers_interpreter(self):
        self.work("--processes 1", program=("-X", "utf8", "-X", "own=1", "-OO", "-Wonce", "-m", "campanile"))
        self.assertEqual(self.result("flags"), [1, 2, ["once"], {"utf8": True, "own": "1"}])

    def test_a_timeout_or_cancel_kills_all_of_a_job_before_its_key_continues(self):
        self.work("--processes 2")
        run = self.enqueue("time_out", True)
        self.assertEqual(self.result("time_out", False), [])
        self.assertIn("its timeout of 2 s", self.ended(run, "timed_out")["attempts"][0]["error"])
        (self.directory / "started").unlink()
        run = self.enqueue("block", True)
        following = self.enqueue("block", False)
        self.started()
        self.client.cancel_run(run)
        self.assertEqual(self.ended(following)["output"], [])

    def test_no_process_outlives_a_killed_worker(self):
        self.check_end_after(signal.SIGKILL, "--lease 60")

    def test_no_process_outlives_the_lease_of_a_suspended_worker(self):
        self.check_end_after(signal.SIGSTOP, "--lease 2")

    def test_a_drain_kills_and_releases_a_job_that_ignores_its_deadline(self):
        worker, run = self.check_end_after(signal.SIGTERM, "--drain-timeout 0")
        self.assertEqual(worker.wait(DEADLINE_SECONDS), 0)
        run = self.client.get_run(run)
        self.assertEqual((run["state"], run["attempts"]), ("pending", []))

    def test_a_drain_fails_an_at_most_once_job_that_it_kills(self):
        _, run = self.check_end_after(signal.SIGTERM, "--drain-timeout 0", "block_once")
        self.assertEqual(len(self.ended(run, "failed")["attempts"]), 1)

    def check_end_after(self, number, arguments, task="block"):
        worker = self.work(f"--processes 1 {arguments}")
        run = self.enqueue(task, True)
        pids = self.started()
        worker.send_signal(number)
        wait_for("the end of the processes", lambda: not any(map(exists, pids)))
        return worker, run

    def test_a_dead_process_fails_only_its_attempt_and_a_broken_import_none(self):
        self.work("--processes 1 --health 0")
        self.assertIn("killed by SIGKILL", str(self.client.wait_for_run(self.enqueue("die", -9), DEADLINE_SECONDS)))
        self.assertEqual(self.result("version"), 1)
        source = self.source.read_text()
        self.source.write_text("raise ImportError('half deployed')")
        self.assertIn("exited with status 0", str(self.client.wait_for_run(self.enqueue("die", 0), DEADLINE_SECONDS)))
        run = self.enqueue("wait", False)
        self.logged("(?s)half deployed.*could not import jobs:make")
        wait_for("the check", lambda: self.health("/readyz") == (503, "no process has imported the app"))
        self.source.write_text(source)
        self.assertEqual(self.ended(run)["output"], 1)

    def test_processes_are_recycled_by_jobs_and_by_memory(self):
        self.work("--processes 1 --max-jobs 2 --max-memory 100MiB")
        pids = [self.result("grow", size) for size in (0, 0, 100, 0)]
        self.assertEqual(list(map(pids.index, pids)), [0, 0, 2, 3])
        wait_for("the end of the old processes", lambda: not any(map(exists, pids[:3])))


class ClaimingAhead(CommandCase):
    def setUp(self):
        super().setUp()
        self.assertEqual(self.command("sync jobs:app").wait(DEADLINE_SECONDS), 0)

    def work_ahead(self, longest_wait, endpoint):
        """The second claim gets eight runs ahead, however slow the machine is."""
        program = (
            "import campanile._ahead as a; a.Slots.target = lambda slots: 0 if slots._is_stuck else 8;"
            f"a.LONGEST_WAIT = {longest_wait}; import campanile.__main__ as m; m.main()"
        )
        return self.work("--processes 1 --lease 60", endpoint=endpoint, program=("-c", program))

    def test_waiting_runs_do_not_wait_for_a_long_job(self):
        runs = [self.enqueue("wait", number == 1) for number in range(12)]
        url, requests = self.proxy()
        self.work_ahead(0.1, url)
        self.started()
        other = self.worker(concurrency=8)
        other.default(lambda job: job.attempt)
        self.start(other)
        self.assertEqual([self.ended(run)["output"] for run in runs[2:]], [1] * 10)
        self.assertEqual((self.directory / "starts").read_text().split(), runs[:2])
        self.assertIn((1, 8), [(body["max"], body["ahead"]) for _, body in requests if body and "ahead" in body])

    def test_a_waiting_run_starts_in_the_process_that_replaces_a_dead_one(self):
        runs = [self.enqueue("wait", False)]
        dying = self.enqueue("die", 1)
        runs += [self.enqueue("wait", False) for _ in range(3)]
        self.work_ahead(DEADLINE_SECONDS, self.endpoint)
        self.ended(dying, "failed")
        self.assertEqual([self.ended(run)["output"] for run in runs], [1] * 4)
        self.assertEqual((self.directory / "starts").read_text().split(), runs)

    def test_an_outage_after_a_claim_repeats_no_job(self):
        def rule(path, _, forward):
            if began.is_set() and not ended.is_set():
                return problem(503, "unavailable")
            status, answer = forward()
            if path.endswith("/claims") and runs[-1] in [run["run"] for run in answer["runs"]]:
                began.set()
            return status, answer

        began = threading.Event()
        ended = threading.Event()
        starts = self.directory / "starts"
        runs = [self.enqueue("wait", False) for _ in range(10)]
        self.work_ahead(60, self.proxy(rule)[0])
        wait(began)
        wait_for("the waiting jobs", lambda: starts.read_text().split() == runs)
        ended.set()
        self.assertEqual([self.ended(run)["output"] for run in runs], [1] * 10)
        self.assertCountEqual(starts.read_text().split(), runs)
