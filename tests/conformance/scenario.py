"""A cluster for each test class, and a queue, a task and workers for each language in each test."""

import functools
import itertools
import json
import os
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from proxy import Proxy
from support.harness import (
    BINARY,
    DEFAULT,
    HOST,
    KEY_ARGUMENTS,
    Node,
    create_keys,
    expect,
    free_ports,
    highest_level,
    unique,
    wait_for,
)
from worker import EMBEDDED, LANGUAGES, REMOTE, SDKS, Worker, worker_command

SHORT_LEASE = 6
"""Seconds, for tests that wait for heartbeats or for a lease's end. A worker survives a stall of half of that."""
LONG_LEASE = 30
BACKLOG = 20
EMBEDDED_IDS = itertools.count(4)


class Member(Node):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.workers_port = self.port
        """Where the programs connect, which may be a load balancer. The test's own requests go to `port`."""


@pytest.mark.slow
class ClusterCase(unittest.TestCase):
    """Its tests share a cluster."""

    size = 3
    has_tokens = False

    @classmethod
    def setUpClass(cls):
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        ports = {n + 1: free_ports(2) for n in range(cls.size)}
        cls.peers = [(n, f"{HOST}:{peer}") for n, (_, peer) in ports.items()]
        common = ["--cluster", ",".join(f"{n}={peer}" for n, peer in cls.peers)]
        if cls.size > 1:
            # With the default timeouts, a busy machine causes elections.
            common += ["--election-min", "1s", "--election-max", "2s"]
        if cls.has_tokens:
            common += KEY_ARGUMENTS
        token = create_keys(BINARY, directory)
        cls.nodes = [
            Member(directory, ["--node", str(n), "--data", f"data{n}", *common], own, token, directory / f"{n}.log")
            for n, own in ports.items()
        ]
        for node in cls.nodes:
            cls.addClassCleanup(node.kill)
            node.start(BINARY)
        for node in cls.nodes:
            node.wait_until_ready()
        wait_for("the newest level", lambda: cls.nodes[0].get("/v1/cluster")["level"] == highest_level(BINARY))

    def scenario(self, language):
        return Scenario(language, self.nodes, self.peers)

    def side_by_side(self, test, languages=LANGUAGES):
        """Calls `test(scenario)` on a thread for each language, and reports each result as a subtest."""
        languages = chosen_languages(languages) or pytest.skip("not for CONFORMANCE_LANGUAGES")

        def run(language):
            with self.scenario(language) as scenario:
                test(scenario)

        with ThreadPoolExecutor(len(languages)) as threads:
            results = {language: threads.submit(run, language) for language in available_languages(languages)}
        for language, result in results.items():
            with self.subTest(language):
                result.result()
        # A missing worker skips or fails the whole test, because pytest's summary leaves out skipped subtests.
        for language in languages:
            worker_command(language)


def chosen_languages(languages):
    chosen = os.environ.get("CONFORMANCE_LANGUAGES")
    return [language for language in languages if not chosen or language in chosen.split(",")]


def available_languages(languages=LANGUAGES):
    available = []
    for language in chosen_languages(languages):
        with suppress(pytest.skip.Exception, pytest.fail.Exception):
            worker_command(language)
            available.append(language)
    return available


def only_in(*languages):
    """Turns a method that takes a `Scenario` into a test of these languages."""
    return lambda test: functools.wraps(test)(lambda self: self.side_by_side(functools.partial(test, self), languages))


in_every_language = only_in(*LANGUAGES)
in_every_sdk = only_in(*SDKS)
over_the_network = only_in(*REMOTE)


class Scenario(ExitStack):
    """One language's part of a test. On exit it kills its workers, and adds their output to a failure."""

    def __init__(self, language, nodes, peers):
        super().__init__()
        self.language = language
        self.nodes = nodes
        self.peers = peers
        self.node = nodes[0]
        """The node that gets the test's own requests."""
        self.queue = f"queue-{unique()}"
        self.task = f"task-{unique()}"
        self.has_task = False
        self.variables = {"CONFORMANCE_TASKS": self.task} if language in ("rust-app", EMBEDDED) else {}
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
        return self.enter_context(Proxy(self.node.workers_port))

    def start_worker(self, *endpoints, lease=LONG_LEASE, concurrency=1):
        """Starts a worker for the queue. By default it connects to all nodes."""
        endpoints = ",".join(endpoints or map(endpoint, self.nodes))
        arguments = [endpoints, self.queue, lease, concurrency, self.token_file]
        return self.start_embedded(arguments) if self.language == EMBEDDED else self.start_program(arguments)

    def start_embedded(self, arguments):
        """The program's node joins the cluster as a learner, so that killing it costs no vote."""
        number = next(EMBEDDED_IDS)
        (listen, peer) = (f"{HOST}:{port}" for port in free_ports(2))
        data = str(self.directory / f"data{number}")
        peers = [*self.peers, (number, peer)]
        node = json.dumps({"id": number, "data": data, "peers": peers, "listen": listen})
        self.callback(lambda: self.node.call("DELETE", f"/v1/cluster/nodes/{number}"))
        worker = self.start_program(arguments, CONFORMANCE_NODE=node)
        self.node.call("POST", "/v1/cluster/nodes", {"id": number, "peer": peer, "votes": False})
        return worker

    def start_script(self, action, tasks=None, through=None, **fields):
        """Starts an app that is named after the queue. `tasks` has the options of each task, by name."""
        declared = [{"name": name, "queue": self.queue, **options} for name, options in (tasks or {}).items()]
        script = {"name": self.queue, "tasks": declared, "do": action, "task": self.task, **fields}
        return self.start_program([through.endpoint if through else endpoint(self.node), json.dumps(script)])

    def sync(self, tasks, **options):
        """Returns the changes and the warnings."""
        program = self.start_script("sync", tasks, **options)
        return program.answer(), program.stderr.read_text()

    def start_program(self, arguments, **variables):
        worker = Worker(worker_command(self.language), arguments, self.directory, self.variables | variables)

        @self.push
        def stop(_type, error, _traceback):
            worker.kill()
            if error:
                error.add_note(worker.log())

        return worker

    def trigger(self, action, headers=None, **fields):
        """Starts a run with this `do` in its payload, and returns its id. The first call creates task and queue."""
        if not self.has_task:
            self.put_task()
        return self.submit({"do": action, **fields}, headers)

    def put_task(self, **fields):
        task = {"target": {"queue": {"name": self.queue}}, "retry": {"initial": "100ms"}, **fields}
        self.node.call("PUT", f"{DEFAULT}/tasks/{self.task}", task)
        self.has_task = True

    def submit(self, payload, headers=None, **options):
        body = {"payload": payload, **options}
        headers = {"idempotency-key": unique(), **(headers or {})}
        return self.node.call("POST", f"{DEFAULT}/tasks/{self.task}/trigger", body, headers)["run"]

    def finish_by_hand(self, output):
        """Does the queue's next run without a worker program."""
        leases = wait_for("a run to claim", lambda: self.node.claim(DEFAULT, self.queue, self.task))
        self.node.complete(DEFAULT, self.task, leases, {"result": "succeed", "output": output})

    def runs(self):
        return [run["id"] for run in self.node.items(f"{DEFAULT}/tasks/{self.task}/runs")]

    def trigger_held(self, action, until="finish", **fields):
        """Starts a `block` or `wait` run, whose handler returns after `let_finish(until)`."""
        return self.trigger(action, file=str(self.directory / until), **fields)

    def let_finish(self, name="finish"):
        (self.directory / name).touch()

    def get(self, run):
        return self.node.get(f"{DEFAULT}/runs/{run}")

    def ended(self, run, state="succeeded"):
        """Returns the run once it has ended in this state."""
        self.node.wait_for_run(DEFAULT, run, state)
        return self.get(run)


def endpoint(node):
    return f"http://{HOST}:{node.workers_port}"


def submit_together(scenario, jobs):
    """Stores the jobs in one write, so that a waiting claim finds them all. Returns their runs."""
    lines = "\n".join(json.dumps({"task": scenario.task, **job}) for job in jobs)
    headers = {"content-type": "application/x-ndjson", "idempotency-key": unique()}
    answers = scenario.node.call("POST", f"{DEFAULT}/tasks/-/trigger:batch", lines.encode(), headers)
    return [json.loads(answer)["job"]["run"] for answer in answers.splitlines()]


def short_jobs(count):
    return [{"payload": {"do": "echo"}}] * count


def do_backlog(scenario):
    runs = submit_together(scenario, short_jobs(BACKLOG))
    for run in runs:
        scenario.ended(run)
    return runs


def wait_for_heartbeats(scenario, proxy, worker, leases):
    """Waits until the heartbeats that the node accepts from now on span this many short leases."""
    earlier = len(proxy.calls("heartbeats"))
    since = time.monotonic()

    def is_long_enough():
        expect(worker.process.poll() is None, f"the worker exited with status {worker.process.returncode}")
        if scenario.language == EMBEDDED:
            # Its heartbeats pass no proxy. Without them, the lease would have ended by then.
            return time.monotonic() - since >= max(leases * SHORT_LEASE, 1)
        times = [call.received_at for call in proxy.calls("heartbeats")[earlier:] if call.status == 200]
        return times and times[-1] - times[0] >= leases * SHORT_LEASE

    wait_for(f"heartbeats for {leases} leases", is_long_enough)


def results(run):
    return [attempt["result"] for attempt in run["attempts"]]
