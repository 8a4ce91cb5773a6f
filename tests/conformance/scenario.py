"""A cluster for each test class, and a queue, a task and workers for each language in each test."""

import functools
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import support
from harness import DEFAULT, HOST, expect, unique, wait_for
from proxy import Proxy
from worker import LANGUAGES, Worker, worker_command

SHORT_LEASE = 6
"""Seconds, for tests that wait for heartbeats or for a lease's end. A worker survives a stall of half of that."""
LONG_LEASE = 30


@pytest.mark.long
class ClusterCase(unittest.TestCase):
    """Its tests share a three-node cluster with authentication."""

    @classmethod
    def setUpClass(cls):
        cluster = support.Case()
        cls.addClassCleanup(cluster.doCleanups)
        cluster.setUp()
        # With the default timeouts, a busy machine causes elections.
        cluster.start("--election-min", "1s", "--election-max", "2s", count=3)
        cls.nodes = cluster.nodes

    def side_by_side(self, test):
        """Calls `test(scenario)` on a thread for each language, and reports each result as a subtest."""

        def run(language):
            with Scenario(language, self.nodes) as scenario:
                test(scenario)

        with ThreadPoolExecutor(len(LANGUAGES)) as threads:
            results = {language: threads.submit(run, language) for language in available_languages()}
        for language, result in results.items():
            with self.subTest(language):
                result.result()
        # A missing worker skips or fails the whole test, because pytest's summary leaves out skipped subtests.
        for language in LANGUAGES:
            worker_command(language)


def available_languages():
    available = []
    for language in LANGUAGES:
        with suppress(pytest.skip.Exception, pytest.fail.Exception):
            worker_command(language)
            available.append(language)
    return available


def in_every_language(test):
    """Turns a method that takes a `Scenario` into a test of all languages."""
    return functools.wraps(test)(lambda self: self.side_by_side(functools.partial(test, self)))


class Scenario(ExitStack):
    """One language's part of a test. On exit it kills its workers, and adds their output to a failure."""

    def __init__(self, language, nodes):
        super().__init__()
        self.language = language
        self.nodes = nodes
        self.node = nodes[0]
        """The node that gets the test's own requests."""
        self.queue, self.task = f"queue-{unique()}", f"task-{unique()}"
        self.has_task = False
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.token_file = self.directory / "token"
        self.write_token(self.node.token)

    def write_token(self, token):
        """Replaces the workers' token file in one step."""
        written = self.directory / "token.new"
        written.write_text(f"{token}\n")
        written.replace(self.token_file)

    def create_token(self):
        """Returns the name and the secret of a new token that can only work."""
        name = f"worker-{unique()}"
        body = {"name": name, "grants": [{"role": "worker", "namespace": "default"}]}
        return name, self.node.call("POST", "/v1/tokens", body)["secret"]

    def start_proxy(self):
        return self.enter_context(Proxy(self.node))

    def start_worker(self, *endpoints, lease=LONG_LEASE, concurrency=1):
        """Starts a worker for the queue. By default it connects to all nodes."""
        endpoints = ",".join(endpoints or map(endpoint, self.nodes))
        arguments = [endpoints, self.queue, lease, concurrency, self.token_file]
        worker = Worker(worker_command(self.language), arguments, self.directory)

        @self.push
        def stop(_type, error, _traceback):
            worker.kill()
            if error:
                error.add_note(worker.log())

        return worker

    def trigger(self, action, headers=None, **fields):
        """Starts a run with this `do` in its payload, and returns its id. The first call creates task and queue."""
        path = f"{DEFAULT}/tasks/{self.task}"
        if not self.has_task:
            self.node.call("PUT", path, {"target": {"queue": {"name": self.queue}}, "retry": {"initial": "100ms"}})
            self.has_task = True
        body = {"payload": {"do": action, **fields}}
        return self.node.call("POST", f"{path}/trigger", body, {"idempotency-key": unique(), **(headers or {})})["run"]

    def trigger_held(self, action, until="finish"):
        """Starts a `block` or `wait` run, whose handler returns after `let_finish(until)`."""
        return self.trigger(action, file=str(self.directory / until))

    def let_finish(self, name="finish"):
        (self.directory / name).touch()

    def get(self, run):
        return self.node.get(f"{DEFAULT}/runs/{run}")

    def ended(self, run, state="succeeded"):
        """Returns the run once it has ended in this state."""
        self.node.wait_for_run(DEFAULT, run, state)
        return self.get(run)


def endpoint(node):
    return f"http://{HOST}:{node.port}"


def wait_for_heartbeats(proxy, worker, leases):
    """Waits until the heartbeats that the node accepts from now on span this many short leases."""
    earlier = len(proxy.calls("heartbeats"))

    def is_long_enough():
        expect(worker.process.poll() is None, f"the worker exited with status {worker.process.returncode}")
        times = [call.received_at for call in proxy.calls("heartbeats")[earlier:] if call.status == 200]
        return times and times[-1] - times[0] >= leases * SHORT_LEASE

    wait_for(f"heartbeats for {leases} leases", is_long_enough)


def results(run):
    return [attempt["result"] for attempt in run["attempts"]]
