"""Compares whole jobs with Dramatiq's on a Redis that syncs every write. One process enqueues and works.

It starts the nodes (CAMPANILE_BINARY) and `redis-server` on loopback, and installs Dramatiq in a temporary directory.
Each round of each row is a new process, the rows take turns, and the table has the medians. It needs Linux.
"""

import argparse
import asyncio
import importlib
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
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
# After PYTHONPATH, which may name another version of the SDK.
sys.path += [str(ROOT / "sdk/python/src"), str(ROOT / "tests/compat")]

from campanile import AsyncClient, Client, Job, Worker  # noqa: E402

harness = importlib.import_module("harness")

PEER = "dramatiq[redis]==2.2.1"
PRODUCERS = 64
CONCURRENCY = 64
BACKLOG = 2000
"""Producers pause while this many jobs are not done, so that both sides work for the whole round."""
PAYLOAD = {"to": "ann@example.org", "order": 8812}
LONE_SECONDS = 0.5
COLUMNS = ("jobs/s", "application µs/job", "servers µs/job", "lone trigger µs")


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


def compare(directory: Path, rounds: int, seconds: float) -> None:
    variables = harness.environment()
    variables["CAMPANILE_TOKEN"] = harness.create_keys(harness.BINARY, directory)
    variables["PYTHONPATH"] = os.pathsep.join([str(directory / "peer"), *sys.path])
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", "--target", str(directory / "peer"), PEER], check=True)
    with cluster(directory / "1", 1) as one, cluster(directory / "3", 3) as three, redis(directory) as peer:
        rows = {
            "Dramatiq, Redis": ("dramatiq", *peer),
            "Threads, one node": ("threads", *one),
            "asyncio, one node": ("asyncio", *one),
            "Threads, three nodes": ("threads", *three),
            "asyncio, three nodes": ("asyncio", *three),
        }
        results: dict[str, list[list[float]]] = {name: [] for name in rows}
        for _ in range(rounds):
            for name, row in rows.items():
                command = [sys.executable, __file__, "--seconds", str(seconds), "--round", json.dumps(row)]
                results[name].append(json.loads(subprocess.check_output(command, env=variables)))
    print(" " * 20, *(f"{column:>19}" for column in COLUMNS))
    for name, figures in results.items():
        print(f"{name:20}", *(f"{statistics.median(column):19,.0f}" for column in zip(*figures, strict=True)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="how long the producers enqueue in a round")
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
    elif not shutil.which("redis-server"):
        raise SystemExit("redis-server is not on the PATH")
    else:
        with tempfile.TemporaryDirectory() as directory:
            compare(Path(directory), options.rounds, options.seconds)


if __name__ == "__main__":
    main()
