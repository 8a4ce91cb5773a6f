"""Compares whole jobs with Dramatiq's on a Redis that syncs every write. One process enqueues and works.

It starts the nodes (CAMPANILE_BINARY) and `redis-server` on loopback, and installs a missing peer temporarily.
Each round of each row is a new process, the rows take turns, and the table has the medians. It needs Linux.
"""

import argparse
import asyncio
import importlib.util
import itertools
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
# After PYTHONPATH, which may name another version of the SDK.
sys.path += [str(ROOT / "sdk/python/src"), str(ROOT / "tests/compat")]

from campanile import AsyncClient, Client, Job, Worker  # noqa: E402

harness = importlib.import_module("harness")

DRAMATIQ = "dramatiq[redis]==2.2.1"
CELERY = "celery[redis]==5.7.0"
PRODUCERS = 64
CONCURRENCY = 64
BACKLOG = 2000
"""Producers pause while this many jobs are not done, so that both sides work for the whole round."""
PAYLOAD = {"to": "ann@example.org", "order": 8812}
LONE_SECONDS = 0.5
COLUMNS = ("jobs/s", "application µs/job", "servers µs/job", "lone trigger µs")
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


class Round:
    """Counts the jobs, and the processor time of this process and of the servers."""

    def __init__(self, seconds: float, servers: list[int]) -> None:
        self._seconds = seconds
        self._servers = servers
        self._enqueued = itertools.count(1)
        self._done = itertools.count(1)
        self._backlog_end = self._last_done = 0

    def lone(self) -> Iterator[None]:
        """The caller triggers once for each item, while nothing else runs."""
        yield from itertools.repeat(None, 20)
        count, started, ends_at = 0, time.process_time(), time.monotonic() + LONE_SECONDS
        while time.monotonic() < ends_at:
            yield
            count += 1
        self._lone = (time.process_time() - started) / count

    def start(self) -> None:
        self._started = self._clocks()

    def pauses(self) -> Iterator[float]:
        """A producer sleeps for each item that is not 0, and otherwise enqueues a job."""
        while time.monotonic() < self._started[0] + self._seconds:
            if self._backlog_end - self._last_done >= BACKLOG:
                yield 0.1
            else:
                self._backlog_end = next(self._enqueued)
                yield 0

    def produce(self, enqueue: Callable[[], object]) -> None:
        def producer() -> None:
            for pause in self.pauses():
                time.sleep(pause) if pause else enqueue()

        threads = [threading.Thread(target=producer) for _ in range(PRODUCERS)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    def handle(self, _: object) -> None:
        self._last_done = max(next(self._done), self._last_done)

    def wait_for_jobs(self) -> None:
        self._jobs = next(self._enqueued) - 1
        harness.wait_for("the jobs", lambda: self._last_done >= self._jobs)

    def report(self) -> None:
        elapsed, own, servers = (now - then for now, then in zip(self._clocks(), self._started, strict=True))
        harness.expect(next(self._done) - 1 == self._jobs, "a job ran twice")
        print(json.dumps([self._jobs / elapsed, own / self._jobs * 1e6, servers / self._jobs * 1e6, self._lone * 1e6]))

    def _clocks(self) -> tuple[float, float, float]:
        stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in self._servers]
        ticks = sum(int(stat[11]) + int(stat[12]) for stat in stats)
        return time.monotonic(), time.process_time(), ticks / os.sysconf("SC_CLK_TCK")


def with_threads(endpoints: str, round: Round) -> None:
    with Client(endpoints) as client:
        for _ in round.lone():
            client.trigger("lone", PAYLOAD)
        worker = Worker(endpoints, queues=["job"], concurrency=CONCURRENCY)
        worker.default(round.handle)
        working = threading.Thread(target=worker.run, daemon=True)
        working.start()
        round.start()
        round.produce(lambda: client.trigger("job", PAYLOAD))
        round.wait_for_jobs()
        worker.drain()
        working.join()


async def with_asyncio(endpoints: str, round: Round) -> None:
    async def handle(job: Job) -> None:
        round.handle(job)

    async def producer() -> None:
        for pause in round.pauses():
            await (asyncio.sleep(pause) if pause else client.trigger("job", PAYLOAD))

    async with AsyncClient(endpoints) as client:
        for _ in round.lone():
            await client.trigger("lone", PAYLOAD)
        worker = Worker(endpoints, queues=["job"], concurrency=CONCURRENCY)
        worker.default(handle)
        working = asyncio.create_task(worker.run_async())
        round.start()
        await asyncio.gather(*(producer() for _ in range(PRODUCERS)))
        await asyncio.to_thread(round.wait_for_jobs)
        worker.drain()
        await working


def with_dramatiq(url: str, round: Round) -> None:
    dramatiq = importlib.import_module("dramatiq")
    broker = importlib.import_module("dramatiq.brokers.redis").RedisBroker(url=f"{url}?max_connections=1000")
    lone, job = (
        dramatiq.actor(lambda payload: round.handle(payload), actor_name=name, queue_name=name, broker=broker)
        for name in ("lone", "job")
    )
    for _ in round.lone():
        lone.send(PAYLOAD)
    worker = dramatiq.Worker(broker, queues={"job"}, worker_threads=CONCURRENCY)
    worker.start()
    round.start()
    round.produce(lambda: job.send(PAYLOAD))
    round.wait_for_jobs()
    # Stopping the worker would add its idle second to the round.
    worker.work_queue.join()


@contextmanager
def cluster(directory: Path, size: int) -> Iterator[tuple[str, list[int]]]:
    """Yields the endpoints and the process ids."""
    directory.mkdir()
    token, ports = harness.create_keys(harness.BINARY, directory), harness.free_ports(2 * size)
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
        for name in ("lone", "job"):
            nodes[0].call("PUT", f"{harness.DEFAULT}/tasks/{name}", {"target": {"queue": {"name": name}}})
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


def in_turns(rounds: int, columns: Sequence[str], rows: dict[str, Callable[[], list[float]]]) -> None:
    results: dict[str, list[list[float]]] = {name: [] for name in rows}
    for _ in range(rounds):
        for name, measure in rows.items():
            results[name].append(measure())
    print(" " * 20, *(f"{column:>19}" for column in columns))
    for name, figures in results.items():
        print(f"{name:20}", *(f"{statistics.median(column):19,.0f}" for column in zip(*figures, strict=True)))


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


def compare(directory: Path, options: argparse.Namespace) -> None:
    variables = harness.environment()
    variables["CAMPANILE_TOKEN"] = harness.create_keys(harness.BINARY, directory)
    variables["PYTHONPATH"] = os.pathsep.join([str(directory / "peer"), *sys.path])

    def row(kind: str, servers: tuple[str, list[int]], **changed: str) -> Callable[[], list[float]]:
        if kind in POOLS:
            return lambda: pool_round(directory, variables, kind, servers[0], options.jobs)
        command = [sys.executable, __file__, "--seconds", str(options.seconds), "--round", json.dumps([kind, *servers])]
        return lambda: json.loads(subprocess.check_output(command, env={**variables, **changed}))

    with ExitStack() as stack:
        one = stack.enter_context(cluster(directory / "1", 1))
        if options.celery:
            install(directory, CELERY)
            peer = stack.enter_context(redis(directory))
            rows = {"Celery, Redis": row("celery", peer), "Processes, one node": row("processes", one)}
        elif options.baseline:
            harness.expect(Path(options.baseline, "campanile").is_dir(), "--baseline has no package campanile")
            rows = {
                "Threads, baseline": row("threads", one, PYTHONPATH=options.baseline),
                "Threads": row("threads", one),
                "asyncio, baseline": row("asyncio", one, PYTHONPATH=options.baseline),
                "asyncio": row("asyncio", one),
            }
        else:
            install(directory, DRAMATIQ)
            three = stack.enter_context(cluster(directory / "3", 3))
            rows = {
                "Dramatiq, Redis": row("dramatiq", stack.enter_context(redis(directory))),
                "Threads, one node": row("threads", one),
                "asyncio, one node": row("asyncio", one),
                "Threads, three nodes": row("threads", three),
                "asyncio, three nodes": row("asyncio", three),
            }
        in_turns(options.rounds, COLUMNS[:1] if options.celery else COLUMNS, rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="how long the producers enqueue in a round")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--celery", action="store_true", help="compare two processes with Celery's prefork pool")
    instead.add_argument("--baseline", metavar="SRC", help="compare with the SDK in this directory")
    parser.add_argument("--jobs", type=int, default=10_000, help="the backlog of a round with --celery")
    parser.add_argument("--round", type=json.loads, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.round:
        kind, address, servers = options.round
        round = Round(options.seconds, servers)
        if kind == "asyncio":
            asyncio.run(with_asyncio(address, round))
        else:
            (with_threads if kind == "threads" else with_dramatiq)(address, round)
        round.report()
    else:
        with tempfile.TemporaryDirectory() as directory:
            compare(Path(directory), options)


if __name__ == "__main__":
    main()
