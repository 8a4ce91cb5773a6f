"""Compares whole jobs with Dramatiq's on a Redis that syncs every write, under several loads.

It starts the nodes (CAMPANILE_BINARY) and `redis-server` on loopback, and installs a missing peer temporarily.
Each round of each row is a new process, the rows take turns, and the tables have the medians. It needs Linux.
"""

import argparse
import asyncio
import importlib.util
import itertools
import json
import math
import os
import secrets
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
# After PYTHONPATH, which may name another version of the SDK.
sys.path += [str(ROOT / "sdk/python/src"), str(ROOT / "tests")]

from campanile import AsyncClient, Client, Job, Worker  # noqa: E402

harness = importlib.import_module("support.harness")

DRAMATIQ = "dramatiq[redis]==2.2.1"
CELERY = "celery[redis]==5.7.0"
BACKLOG = 2000
"""Producers pause while more than this many jobs are not done, so that both sides work for the whole round."""
PAYLOAD = {"to": "ann@example.org", "order": 8812}
LONE_SECONDS = 0.5
PAUSE_SECONDS = 0.1
COLUMNS = ("jobs/s", "application µs/job", "servers µs/job", "lone trigger µs")
POOL_BACKLOG = 10_000
POOL_JOB = """
done = os.open("done", os.O_WRONLY | os.O_APPEND)

@app.task(name="pool")
def job(payload):
    os.write(done, b".")
"""
CELERY_APP = f"""
import os, celery
app = celery.Celery(broker=os.environ["ADDRESS"])
{POOL_JOB}
def fill(payloads):
    for payload in payloads:
        job.delay(payload)
"""
PROCESSES_APP = f"""
import os, campanile
app = campanile.App(os.environ["ADDRESS"], name="bench", queue="pool")
{POOL_JOB}
def fill(payloads):
    app.sync()
    job.enqueue_many(payloads)
"""
POOLS = {
    "celery": (CELERY_APP, "celery --app celery_app worker --pool prefork --concurrency 2"),
    "processes": (PROCESSES_APP, "campanile worker processes_app:app --processes 2 --log-level warning"),
}


@dataclass(frozen=True)
class Load:
    """A producer awaits each enqueue. The producers are in the worker's process, or in each of `processes` others."""

    jobs: int
    producers: int = 64
    processes: int = 0
    concurrency: int = 200
    tasks: Sequence[str] = ("job",)
    text_bytes: int = 0
    lone: bool = False
    idle: bool = False

    @property
    def timed_jobs(self) -> int:
        """An idle job takes long, so a twentieth as many are timed."""
        return math.ceil(self.jobs / 20) if self.idle else self.jobs

    @property
    def columns(self) -> Sequence[str]:
        if self.idle:
            return ["µs to the handler"]
        return COLUMNS if self.lone else COLUMNS[:-1]

    @property
    def queues(self) -> dict[str, str]:
        """The queue of each task. Nothing works the queue `lone`."""
        return {"lone": "lone", **dict.fromkeys(self.tasks, "job")}

    def payload(self) -> object:
        # Random, so that compression does not make it small.
        text = secrets.token_urlsafe(self.text_bytes)[: self.text_bytes]
        return {**PAYLOAD, "text": text} if text else PAYLOAD


LOADS = {
    "busy": Load(20_000, lone=True),
    "one-producer": Load(1000, producers=1),
    "four-slots": Load(2000, concurrency=4),
    "many-tasks": Load(8000, tasks=[f"job-{n}" for n in range(50)]),
    "large-payloads": Load(4000, text_bytes=20_000),
    "idle": Load(1000, producers=1, idle=True),
    "eight-processes": Load(4000, producers=1, processes=8),
}
BYTES_BESIDE_TEXT = len(json.dumps({**PAYLOAD, "text": ""}, separators=(",", ":")))
MATRIX = {
    f"{slots} slots, {size} bytes": Load(4000, concurrency=slots, text_bytes=size - BYTES_BESIDE_TEXT)
    for slots in (4, 200)
    for size in (100, 20_000)
}

Steps = Iterator[str | None]
"""What one producer does: it enqueues a job of each task that is named, and pauses at each None."""


def in_threads(producers: list[Steps], enqueue: Callable[[str], object]) -> None:
    def producer(steps: Steps) -> None:
        for task in steps:
            enqueue(task) if task else time.sleep(PAUSE_SECONDS)

    with ThreadPoolExecutor(len(producers)) as pool:
        list(pool.map(producer, producers))


class WithThreads:
    def __init__(self, endpoints: str, load: Load, handle: Callable[[object], None]) -> None:
        self._payload = load.payload()
        self._client = Client(endpoints)
        self._worker = Worker(endpoints, queues=["job"], concurrency=load.concurrency)
        self._worker.default(handle)

    def produce(self, producers: list[Steps]) -> None:
        in_threads(producers, lambda task: self._client.trigger(task, self._payload))

    def work(self) -> None:
        self._working = threading.Thread(target=self._worker.run, daemon=True)
        self._working.start()

    def drain(self) -> None:
        self._worker.drain()
        self._working.join()


class WithAsyncio:
    """The producers and the worker share one event loop."""

    def __init__(self, endpoints: str, load: Load, handle: Callable[[object], None]) -> None:
        async def handler(job: Job) -> None:
            handle(job)

        self._payload = load.payload()
        self._client = AsyncClient(endpoints)
        self._worker = Worker(endpoints, queues=["job"], concurrency=load.concurrency)
        self._worker.default(handler)
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def produce(self, producers: list[Steps]) -> None:
        async def producer(steps: Steps) -> None:
            for task in steps:
                await (self._client.trigger(task, self._payload) if task else asyncio.sleep(PAUSE_SECONDS))

        for producing in [asyncio.run_coroutine_threadsafe(producer(steps), self._loop) for steps in producers]:
            producing.result()

    def work(self) -> None:
        self._working = asyncio.run_coroutine_threadsafe(self._worker.run_async(), self._loop)

    def drain(self) -> None:
        self._worker.drain()
        self._working.result()


class WithDramatiq:
    def __init__(self, url: str, load: Load, handle: Callable[[object], None]) -> None:
        dramatiq = importlib.import_module("dramatiq")
        broker = importlib.import_module("dramatiq.brokers.redis").RedisBroker(url=f"{url}?max_connections=1000")
        self._payload = load.payload()
        self._actors = {
            task: dramatiq.actor(lambda payload: handle(payload), actor_name=task, queue_name=queue, broker=broker)
            for task, queue in load.queues.items()
        }
        self._worker = dramatiq.Worker(broker, queues={"job"}, worker_threads=load.concurrency)

    def produce(self, producers: list[Steps]) -> None:
        in_threads(producers, lambda task: self._actors[task].send(self._payload))

    def work(self) -> None:
        self._worker.start()

    def drain(self) -> None:
        # Stopping the worker would add its idle second to the round.
        self._worker.work_queue.join()


APPLICATIONS: dict[str, type[WithThreads | WithAsyncio | WithDramatiq]] = {
    "threads": WithThreads,
    "asyncio": WithAsyncio,
    "dramatiq": WithDramatiq,
}


def processor_time(pids: list[int]) -> float:
    stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


class Round:
    """Puts a load on an application. It counts the jobs, and the processor time of the application and the servers."""

    def __init__(self, load: Load, kind: str, address: str, servers: list[int]) -> None:
        self._load = load
        self._address = address
        self._servers = servers
        self._children: list[Any] = []
        self._enqueued_at: list[float] = []
        self._handled_at: list[float] = []
        self._jobs = 0
        self._all_handled = threading.Event()
        self._application = APPLICATIONS[kind](address, load, self._handle)

    def run(self, seconds: float | None) -> list[float]:
        """Returns the figures of the load's columns. A quarter as many jobs come first, to warm up."""
        load = self._load
        succeeded_before = self._count_succeeded()
        lone = [self._lone_trigger() * 1e6] if load.lone else []
        with ExitStack() as stack:
            for _ in range(load.processes):
                command = [sys.executable, *sys.argv, "--producer"]
                child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
                self._children.append(stack.enter_context(child))
            self._application.work()
            warm_up = self._do_jobs(math.ceil(load.jobs / 4), seconds and seconds / 4, BACKLOG)
            started = self._clocks()
            jobs = self._do_jobs(load.timed_jobs, seconds, 0 if load.idle else BACKLOG)
            self._application.drain()
            elapsed, own, servers = (now - then for now, then in zip(self._clocks(), started, strict=True))
        harness.expect(len(self._handled_at) == self._jobs, "a job ran twice")
        succeeded = self._count_succeeded() - succeeded_before
        harness.expect(succeeded == self._jobs, f"{succeeded} of {self._jobs} jobs succeeded")
        if load.idle:
            latencies = [end - start for start, end in zip(self._enqueued_at, self._handled_at, strict=True)]
            return [statistics.median(latencies[warm_up:]) * 1e6]
        return [jobs / elapsed, own / jobs * 1e6, servers / jobs * 1e6, *lone]

    def run_producer(self) -> None:
        """A producing process answers each line with the number of jobs that it enqueued. It cannot see the backlog."""
        for line in sys.stdin:
            count, seconds = json.loads(line)
            print(self._produce(count, seconds, math.inf), flush=True)

    def _lone_trigger(self) -> float:
        """The processor time of a trigger, while nothing else runs."""
        count = 0

        def steps() -> Steps:
            nonlocal count
            ends_at = time.monotonic() + LONE_SECONDS
            while time.monotonic() < ends_at:
                count += 1
                yield "lone"

        self._application.produce([itertools.repeat("lone", 20)])
        started = time.process_time()
        self._application.produce([steps()])
        return (time.process_time() - started) / count

    def _produce(self, count: int, seconds: float | None, backlog: float) -> int:
        """Enqueues `count` jobs, or for `seconds`, and returns how many. Without a backlog, it pauses before each."""
        before = len(self._enqueued_at)
        numbers = itertools.count() if seconds else iter(range(count))
        ends_at = time.monotonic() + (seconds or math.inf)

        def steps() -> Steps:
            for number in numbers:
                while len(self._enqueued_at) - len(self._handled_at) > backlog:
                    yield None
                if not backlog:
                    yield None
                self._enqueued_at.append(time.monotonic())
                yield self._load.tasks[number % len(self._load.tasks)]
                if time.monotonic() >= ends_at:
                    return

        self._application.produce([steps() for _ in range(self._load.producers)])
        return len(self._enqueued_at) - before

    def _produce_in_children(self, count: int, seconds: float | None) -> int:
        for index, child in enumerate(self._children):
            print(json.dumps([(count + index) // len(self._children), seconds]), file=child.stdin, flush=True)
        answers = [child.stdout.readline() for child in self._children]
        harness.expect(all(answers), "a producing process failed")
        return sum(map(int, answers))

    def _do_jobs(self, count: int, seconds: float | None, backlog: int) -> int:
        jobs = self._produce_in_children(count, seconds) if self._children else self._produce(count, seconds, backlog)
        self._jobs += jobs
        while (handled := len(self._handled_at)) < self._jobs:
            woken = self._all_handled.wait(harness.DEADLINE_SECONDS)
            harness.expect(woken or len(self._handled_at) > handled, "timed out waiting for the jobs")
            self._all_handled.clear()
        return jobs

    def _handle(self, _: object) -> None:
        self._handled_at.append(time.monotonic())
        if len(self._handled_at) == self._jobs:
            self._all_handled.set()

    def _count_succeeded(self) -> int:
        if isinstance(self._application, WithDramatiq):
            # It keeps no record of the jobs that have ended.
            return len(self._handled_at)
        with Client(self._address) as client:
            return sum(minute["succeeded"] for minute in client.count_runs()["items"])

    def _clocks(self) -> tuple[float, float, float]:
        children = processor_time([child.pid for child in self._children])
        return time.monotonic(), time.process_time() + children, processor_time(self._servers)


@contextmanager
def cluster(directory: Path, size: int, queues: dict[str, str]) -> Iterator[tuple[str, list[int]]]:
    """Yields the endpoints and the process ids."""
    directory.mkdir()
    token = harness.create_keys(harness.BINARY, directory)
    ports = harness.free_ports(2 * size)
    members = ",".join(f"{n + 1}={harness.HOST}:{ports[2 * n + 1]}" for n in range(size))
    with ExitStack() as stack:
        nodes: list[Any] = []
        for n in range(size):
            arguments = ["--node", str(n + 1), "--data", f"data{n}", "--cluster", members, *harness.KEY_ARGUMENTS]
            nodes.append(harness.Node(directory, arguments, ports[2 * n : 2 * n + 2], token, directory / f"{n}.log"))
            stack.callback(nodes[n].kill)
            nodes[n].start(harness.BINARY)
        for node in nodes:
            node.wait_until_ready()
        level = harness.highest_level(harness.BINARY)
        harness.wait_for("the newest level", lambda: nodes[0].get("/v1/cluster")["level"] == level)
        for name, queue in queues.items():
            nodes[0].call("PUT", f"{harness.DEFAULT}/tasks/{name}", {"target": {"queue": {"name": queue}}})
        yield ",".join(f"{harness.HOST}:{node.port}" for node in nodes), [node.process.pid for node in nodes]


@contextmanager
def redis(directory: Path) -> Iterator[tuple[str, list[int]]]:
    [port] = harness.free_ports(1)
    options = ["--bind", harness.HOST, "--port", str(port), "--appendonly", "yes", "--appendfsync", "always"]
    log = directory / "redis.log"
    log.touch()
    with subprocess.Popen(["redis-server", *options, "--save", "", "--logfile", log], cwd=directory) as server:
        try:
            harness.wait_for("Redis", lambda: "Ready to accept" in log.read_text())
            yield f"redis://{harness.HOST}:{port}", [server.pid]
        finally:
            server.kill()


def install(directory: Path, requirement: str) -> None:
    if not shutil.which("redis-server"):
        raise SystemExit("redis-server is not on the PATH")
    if not importlib.util.find_spec(requirement.partition("[")[0]):
        pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "install", "--target", str(directory / "peer"), requirement], check=True)


def in_turns(rounds: int, columns: Sequence[str], rows: dict[str, Callable[[], list[float]]], digits: int = 0) -> None:
    results: dict[str, list[list[float]]] = {name: [] for name in rows}
    for _ in range(rounds):
        for name, measure in rows.items():
            results[name].append(measure())
    print(" " * 20, *(f"{column:>19}" for column in columns))
    for name, figures in results.items():
        print(f"{name:20}", *(f"{statistics.median(column):19,.{digits}f}" for column in zip(*figures, strict=True)))
    print(flush=True)


def pool_round(directory: Path, variables: dict[str, str], kind: str, address: str, jobs: int) -> list[float]:
    """Times a worker command on a backlog. The first tenth of the jobs warms it up."""
    source, command = POOLS[kind]
    (directory / f"{kind}_app.py").write_text(source)
    done = directory / "done"
    done.write_bytes(b"")
    where: dict[str, Any] = {"cwd": directory, "env": {**variables, "ADDRESS": address}}
    fill = f"import {kind}_app as app; app.fill([{PAYLOAD!r}] * {jobs})"
    subprocess.run([sys.executable, "-c", fill], check=True, **where)

    def reach(count: int) -> tuple[int, float]:
        while (size := done.stat().st_size) < count:
            harness.expect(worker.poll() is None, f"the {kind} worker has exited")
            time.sleep(0.005)
        return size, time.monotonic()

    with subprocess.Popen([sys.executable, "-m", *command.split()], stdout=subprocess.DEVNULL, **where) as worker:
        try:
            first, started_at = reach(jobs // 10 + 1)
            last, ended_at = reach(jobs)
        finally:
            worker.terminate()
    harness.expect(done.stat().st_size == jobs, "a job ran twice")
    return [(last - first) / (ended_at - started_at)]


def compare_pools(directory: Path, variables: dict[str, str], options: argparse.Namespace) -> None:
    jobs = options.jobs or POOL_BACKLOG
    with cluster(directory / "1", 1, {}) as (endpoint, _), redis(directory) as (url, _):
        rows = {
            "Celery, Redis": lambda: pool_round(directory, variables, "celery", url, jobs),
            "Processes, one node": lambda: pool_round(directory, variables, "processes", endpoint, jobs),
        }
        in_turns(options.rounds, COLUMNS[:1], rows)


def compare_load(name: str, variables: dict[str, str], options: argparse.Namespace) -> None:
    """Each load gets new servers."""
    load = sized_load(name, options)

    def row(kind: str, servers: tuple[str, list[int]], **changed: str) -> Callable[[], list[float]]:
        command = [sys.executable, *sys.argv, "--round", json.dumps([name, kind, *servers])]
        return lambda: json.loads(subprocess.check_output(command, env={**variables, **changed}))

    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        one = stack.enter_context(cluster(directory / "1", 1, load.queues))
        if options.matrix and not options.baseline:
            rows = {"Threads": row("threads", one), "asyncio": row("asyncio", one)}
        elif options.baseline:
            rows = {
                "Threads, baseline": row("threads", one, PYTHONPATH=options.baseline),
                "Threads": row("threads", one),
                "asyncio, baseline": row("asyncio", one, PYTHONPATH=options.baseline),
                "asyncio": row("asyncio", one),
            }
        else:
            three = stack.enter_context(cluster(directory / "3", 3, load.queues))
            rows = {
                "Dramatiq, Redis": row("dramatiq", stack.enter_context(redis(directory))),
                "Threads, one node": row("threads", one),
                "asyncio, one node": row("asyncio", one),
                "Threads, three nodes": row("threads", three),
                "asyncio, three nodes": row("asyncio", three),
            }
        length = f"{options.seconds:g} s" if options.seconds else f"{load.timed_jobs} jobs"
        print(f"{name}: {length}, and a worker with a concurrency of {load.concurrency}")
        in_turns(options.rounds, load.columns, rows)


def compare(directory: Path, options: argparse.Namespace) -> None:
    variables = harness.environment()
    variables["CAMPANILE_TOKEN"] = harness.create_keys(harness.BINARY, directory)
    variables["PYTHONPATH"] = os.pathsep.join([str(directory / "peer"), *sys.path])
    if options.baseline:
        harness.expect(Path(options.baseline, "campanile").is_dir(), "--baseline has no package campanile")
    elif not options.matrix:
        install(directory, CELERY if options.celery else DRAMATIQ)
    if options.celery:
        compare_pools(directory, variables, options)
    else:
        for name in MATRIX if options.matrix else options.loads:
            compare_load(name, variables, options)


def sized_load(name: str, options: argparse.Namespace) -> Load:
    load = (LOADS | MATRIX)[name]
    return replace(load, jobs=options.jobs or load.jobs)


def load_names(text: str) -> list[str]:
    names = text.split(",")
    for name in names:
        if name not in LOADS:
            raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(LOADS)}")
    return names


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    loads = parser.add_mutually_exclusive_group()
    loads.add_argument("--matrix", action="store_true", help="4 and 200 slots, 100 bytes and 20 kB, on one node")
    loads.add_argument("--loads", type=load_names, default=",".join(LOADS), help="default: %(default)s")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", type=int, help="replaces each load's number of jobs, or the backlog with --celery")
    parser.add_argument("--seconds", type=float, help="enqueue for this long in a round, instead of a number of jobs")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--celery", action="store_true", help="compare two processes with Celery's prefork pool")
    instead.add_argument("--baseline", metavar="SRC", help="compare with the SDK in this directory")
    parser.add_argument("--round", type=json.loads, help=argparse.SUPPRESS)
    parser.add_argument("--producer", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not all(value is None or value > 0 for value in (options.rounds, options.jobs, options.seconds)):
        parser.error("--rounds, --jobs and --seconds must be positive")
    if options.matrix and options.celery:
        parser.error("--celery has a load of its own")
    if options.round:
        name, *where = options.round
        round = Round(sized_load(name, options), *where)
        if options.producer:
            round.run_producer()
        else:
            print(json.dumps(round.run(options.seconds)))
    else:
        with tempfile.TemporaryDirectory() as directory:
            compare(Path(directory), options)


if __name__ == "__main__":
    main()
