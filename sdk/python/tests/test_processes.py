"""Signals, `fork` and the installed wheel, with workers in processes of their own."""

import signal
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from sdk_support import SDK, Case, guide_example
from support.harness import wait_for

BLOCKING_WORKER = """
import pathlib, sys, time, campanile
sys.stderr = sys.stdout
worker = campanile.Worker(queues=["q"], lease=3)

@worker.default
def handle(job):
    pathlib.Path("started").touch()
    while not pathlib.Path("proceed").exists():
        time.sleep(0.02)
    return job.attempt

worker.run()
"""

FORKING_HANDLER = """
import multiprocessing, os, signal, sys, campanile
worker = campanile.Worker(queues=["q"])

@worker.default
def handle(job):
    sleeper = multiprocessing.get_context("fork").Process(target=signal.pause)
    sleeper.start()
    sleeper.terminate()
    sleeper.join()
    statuses = [sleeper.exitcode]
    for leave in (lambda: "the child's output", lambda: sys.exit(7), lambda: job.save_checkpoint(1)):
        if (child := os.fork()) == 0:
            sys.stderr = sys.stdout
            return leave()
        statuses.append(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    worker.drain()
    return statuses

worker.run()
"""

SIGNALLED_HANDLER = """
import signal, threading, campanile
worker = campanile.Worker(queues=["q"])
worker.default(lambda job: signal.pthread_kill(threading.get_ident(), signal.SIGTERM))
worker.run()
"""

PREFORK = """
import os, campanile
client, worker = campanile.Client(), campanile.Worker(queues=["q"])
client.put_task("job", queue="q")
child = os.fork()
name = "parent" if child else "child"
client.put_task(name, queue="q")
assert all(client.get_task(name)["name"] == name for _ in range(50))
client.trigger("job")
worker.default(lambda job: worker.drain())
worker.run()
assert child == 0 or os.waitpid(child, 0)[1] == 0
"""

GEVENT_WORKER = """
from gevent import monkey
monkey.patch_all()
import asyncio, pathlib, threading, campanile
worker, both = campanile.Worker(queues=["q"], lease=3, concurrency=3), threading.Barrier(2)

@worker.task("meet")
def meet(job):
    both.wait()
    job.save_checkpoint(1)
    # Django refuses database calls on a thread with a running event loop.
    assert asyncio._get_running_loop() is None
    return campanile.Client().get_run(job.run_id)["state"]

@worker.task("async")
async def on_loop(job):
    await job.save_checkpoint_async(1)
    return "async"

@worker.task("wait")
def wait(job):
    job.set_progress(0.5)
    return job.wait_cancelled()

@worker.task("spin")
def spin(job):
    job.set_progress(0.5)
    while not pathlib.Path("proceed").exists():
        pass
    return job.attempt

worker.run()
"""


class Processes(Case):
    def start_blocked_run(self):
        run = self.submit()
        process = self.spawn("-c", BLOCKING_WORKER)
        wait_for("the handler", (self.directory / "started").exists)
        return run, process

    def take_over(self, run):
        worker = self.worker()
        worker.default(lambda job: f"taken over in attempt {job.attempt}")
        self.start(worker)
        self.assertEqual(self.ended(run)["output"], "taken over in attempt 2")

    @pytest.mark.short
    def test_sigterm_drains_even_if_it_is_repeated(self):
        run, process = self.start_blocked_run()
        process.terminate()
        waiting = self.submit()
        process.terminate()
        (self.directory / "proceed").touch()
        self.output(process)
        self.assertEqual(self.ended(run)["output"], 1)
        self.assertEqual(self.client.get_run(waiting)["state"], "pending")

    def test_sigterm_drains_whichever_thread_receives_it(self):
        run = self.submit()
        self.output(self.spawn("-c", SIGNALLED_HANDLER))
        self.ended(run)

    def test_a_second_sigint_stops_the_process_although_a_handler_blocks(self):
        run, process = self.start_blocked_run()
        wait_for("the exit", lambda: process.send_signal(signal.SIGINT) or process.poll() is not None)
        self.take_over(run)

    def test_a_suspended_worker_loses_its_run_and_goes_on_afterwards(self):
        run, process = self.start_blocked_run()
        process.send_signal(signal.SIGSTOP)
        self.take_over(run)
        (self.directory / "proceed").touch()
        process.send_signal(signal.SIGCONT)
        process.terminate()
        self.output(process)
        self.assertEqual(self.ended(run)["output"], "taken over in attempt 2")

    def test_a_handlers_children_do_not_act_as_the_worker(self):
        run = self.submit()
        printed = self.output(self.spawn("-u", "-c", FORKING_HANDLER))
        self.assertEqual(self.ended(run)["output"], [-signal.SIGTERM, 0, 7, 1])
        self.assertIn("a forked process cannot use the job", printed)

    def test_a_client_and_a_worker_can_be_made_before_a_fork(self):
        self.output(self.spawn("-c", PREFORK))
        self.assertEqual([run["state"] for run in self.client.list_runs("job")["items"]], ["succeeded"] * 2)
        self.assertEqual(len(self.client.list_workers()["items"]), 2)

    def test_under_gevent_handlers_are_greenlets_and_heartbeats_do_not_wait_for_them(self):
        runs = [self.submit(task) for task in ("meet", "meet", "async")]
        process = self.spawn("-c", GEVENT_WORKER)
        self.assertEqual([self.ended(run)["output"] for run in runs], ["running", "running", "async"])
        waiting = self.submit("wait")
        wait_for("a heartbeat", lambda: self.client.get_run(waiting).get("progress"))
        self.client.cancel_run(waiting, grace="1m")
        self.assertIs(self.ended(waiting)["output"], True)
        spinning = self.submit("spin")
        wait_for("a heartbeat", lambda: self.client.get_run(spinning).get("progress"))
        process.terminate()
        (self.directory / "proceed").touch()
        self.output(process)
        self.assertEqual(self.ended(spinning)["output"], 1)

    def test_the_source_distribution_has_the_licence(self):
        build = [sys.executable, "-m", "hatchling", "build", "--target", "sdist", "--directory", self.directory]
        subprocess.run(build, cwd=SDK, check=True)
        with tarfile.open(*self.directory.glob("*.tar.gz")) as archive:
            [licence] = [member for member in archive if member.name.endswith("/LICENSE")]
            self.assertTrue(licence.isfile())
            self.assertEqual(archive.extractfile(licence).read(), (SDK / "../../LICENSE").read_bytes())

    @pytest.mark.long
    def test_the_wheel_runs_the_guides_first_example_outside_the_checkout(self):
        python = self.directory / "venv/bin/python"
        build = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", self.directory]
        subprocess.run(build, cwd=SDK, check=True)
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", self.directory / "venv"], check=True)
        pip = [sys.executable, "-m", "pip", "--python", python, "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "install", "--no-compile", *self.directory.glob("campanile_sdk-*.whl")], check=True)

        # This is where protoc puts generated code.
        (self.directory / "campanile/v1").mkdir(parents=True)
        (self.directory / "campanile/v1/tasks_pb2.py").touch()
        imports = "import campanile.v1.tasks_pb2, campanile.types; print(campanile.__file__)"
        package = Path(self.output(self.spawn("-c", imports, python=python)).strip()).parent
        self.assertTrue(package.is_relative_to(self.directory / "venv"), package)
        self.assertTrue((package / "py.typed").exists())

        process = self.spawn("-c", guide_example("def welcome(job)"), python=python)
        runs = wait_for("the run", lambda: self.client.find_runs(state="succeeded")["items"])
        self.assertEqual(self.client.get_run(runs[0]["id"])["output"], {"sent": "ann@example.org"})
        process.terminate()
        self.output(process)
