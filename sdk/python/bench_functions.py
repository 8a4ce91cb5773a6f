"""Compares durable functions with DBOS on SQLite, and measures what sleeping functions cost.

It starts the nodes (CAMPANILE_BINARY) on loopback. Each round of each row is a new process, the rows take turns, and
the tables have the medians. A round lasts from the first enqueue to the last result. It needs Linux.
"""

import argparse
import importlib
import itertools
import json
import os
import secrets
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

# It also puts the SDK on the path.
from bench import cluster, harness, in_turns, processor_time

from campanile import App, Job

Start = Callable[[int, int], list[Any]]
"""Runs a number of functions at once, each with a number of steps, and returns their results."""
SLEEP_BATCH = 1000
SLOTS = 200
REST_SECONDS = 25
"""Long enough for an idle node to flush its write buffers."""


def add(total: int, key: str = "") -> int:
    return total + 1


async def add_async(total: int, key: str) -> int:
    return total + 1


def chain(steps: int, job: Job) -> int:
    total = 0
    for number in range(steps):
        total = job.steps.run(f"add-{number}", add, total)
    return total


async def chain_async(steps: int, job: Job) -> int:
    total = 0
    for number in range(steps):
        total = await job.steps.run_async(f"add-{number}", add_async, total)
    return total


@contextmanager
def working(app: App, slots: int) -> Iterator[None]:
    app.sync()
    worker = app.worker(concurrency=slots)
    thread = threading.Thread(target=worker.run, daemon=True)
    thread.start()
    yield
    worker.drain()
    thread.join()


@contextmanager
def with_campanile(function: Any, endpoints: str, slots: int) -> Iterator[Start]:
    app = App(endpoints, name="bench", queue="functions")
    task = app.task("chain", durable=True)(function)
    with working(app, slots):
        yield lambda functions, steps: [run.result() for run in task.enqueue_many([steps] * functions)]


@contextmanager
def with_dbos() -> Iterator[Start]:
    dbos = importlib.import_module("dbos").DBOS
    step = dbos.step()(add)

    def steps_in_order(steps: int) -> int:
        total = 0
        for _ in range(steps):
            total = step(total)
        return total

    workflow = dbos.workflow()(steps_in_order)

    def start(functions: int, steps: int) -> list[Any]:
        handles = [dbos.start_workflow(workflow, steps) for _ in range(functions)]
        return [handle.get_result() for handle in handles]

    with tempfile.TemporaryDirectory() as directory:
        database = f"sqlite:///{directory}/dbos.sqlite"
        dbos(config={"name": "bench", "system_database_url": database, "log_level": "ERROR"})
        dbos.launch()
        yield start
        dbos.destroy()


def one_round(kind: str, endpoints: str, functions: int, steps: int) -> list[float]:
    function = chain if kind == "threads" else chain_async
    with with_dbos() if kind == "dbos" else with_campanile(function, endpoints, functions) as start:
        start(functions, steps // 10 + 1)
        started_at = time.monotonic()
        results = start(functions, steps)
        elapsed = time.monotonic() - started_at
    harness.expect(results == [steps] * functions, "a function has a wrong result")
    return [elapsed * 1000 / steps if functions == 1 else functions * steps / elapsed]


def matrix_round(kind: str, endpoints: str, node: int, slots: int, size: int, steps: int) -> list[float]:
    """Works off `SLOTS` functions, whose steps each store a result of `size` bytes."""
    # Random, so that compression does not make it small.
    text = secrets.token_urlsafe(size)[: size - 2]

    async def fetch_async(key: str) -> str:
        return text

    def fetch_all(steps: int, job: Job) -> int:
        return sum(job.steps.run(f"fetch-{number}", lambda key: text) == text for number in range(steps))

    async def fetch_all_async(steps: int, job: Job) -> int:
        return sum([await job.steps.run_async(f"fetch-{number}", fetch_async) == text for number in range(steps)])

    def clocks() -> tuple[float, float, float]:
        return time.monotonic(), time.process_time(), processor_time([node])

    with with_campanile(fetch_all if kind == "threads" else fetch_all_async, endpoints, slots) as start:
        start(slots, 2)
        started = clocks()
        results = start(SLOTS, steps)
        elapsed, own, servers = (now - then for now, then in zip(clocks(), started, strict=True))
    harness.expect(results == [steps] * SLOTS, "a function has a wrong result")
    return [SLOTS * steps / elapsed, own / (SLOTS * steps) * 1e6, servers / (SLOTS * steps) * 1e6]


def measure_matrix(directory: Path, options: argparse.Namespace, slots: int, size: int) -> None:
    with cluster(directory / f"{slots}-{size}", 1, {}) as (endpoint, [node]):

        def row(kind: str) -> Callable[[], list[float]]:
            arguments = json.dumps([kind, endpoint, node, slots, size, options.steps])
            command = [sys.executable, __file__, "--matrix", "--round", arguments]
            return lambda: json.loads(subprocess.check_output(command))

        print(f"{slots} slots, {size} bytes: {SLOTS} functions with {options.steps} steps each")
        columns = ["steps/s", "application µs/step", "node µs/step"]
        in_turns(options.rounds, columns, {"Threads": row("threads"), "asyncio": row("asyncio")})


def compare(directory: Path, options: argparse.Namespace, nodes: int, functions: int, steps: int) -> None:
    with cluster(directory / str(nodes), nodes, {}) as (endpoints, _):

        def row(kind: str, python: str = sys.executable) -> Callable[[], list[float]]:
            command = [python, __file__, "--round", json.dumps([kind, endpoints, functions, steps])]
            return lambda: json.loads(subprocess.check_output(command).splitlines()[-1])

        rows = {"DBOS, SQLite": row("dbos", options.dbos)} if options.dbos else {}
        rows |= {"Threads": row("threads"), "asyncio": row("asyncio")}
        print(f"nodes: {nodes}, functions at once: {functions}, steps of each: {steps}")
        in_turns(options.rounds, ["ms/step" if functions == 1 else "steps/s"], rows, digits=2 if functions == 1 else 0)


def resident_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def measure_sleepers(directory: Path, count: int) -> None:
    """The first figures include the filling of the node's caches, which are bounded."""
    with cluster(directory / "sleepers", 1, {}) as (endpoint, [node]):
        app = App(endpoint, name="bench", queue="functions")
        started = 0

        @app.task(durable=True)
        async def sleeper(job: Job) -> None:
            nonlocal started
            started += 1
            await job.steps.sleep_async("rest", "1d")

        def put_to_sleep(more: int) -> list[float]:
            goal = started + more
            while started < goal:
                add_batch(min(started + SLEEP_BATCH, goal))
            harness.wait_for("free slots", lambda: not app.client.get_queue("functions")["leased"])
            last = app.client.list_runs("sleeper", limit=1)["items"][0]["id"]
            harness.expect(app.client.list_steps(last)["items"][0]["state"] == "running", "a function is not asleep")
            harness.expect(started == goal, "a function has woken")
            at_once = resident_mib(node)
            time.sleep(REST_SECONDS)
            return [resident_mib(node), resident_mib(os.getpid()), at_once]

        def add_batch(goal: int) -> None:
            sleeper.enqueue_many([None] * (goal - started))
            harness.wait_for("the functions to start", lambda: started >= goal)

        with working(app, SLOTS):
            before = put_to_sleep(min(count, SLEEP_BATCH))
            for which in ("first", "next"):
                after = put_to_sleep(count)
                to_node = f"{after[0] - before[0]:.1f} MiB to the node ({after[2] - before[0]:.1f} before it rests)"
                to_worker = f"{after[1] - before[1]:.1f} MiB to the worker"
                print(f"the {which} {count:,} sleeping functions add {to_node} and {to_worker}, and hold no slot")
                before = after


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dbos", metavar="PYTHON", help="a Python with dbos 3.9; without it, DBOS is left out")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--chain", type=int, default=1000, help="the steps of the lone function; 0 skips it")
    parser.add_argument("--functions", type=int, default=SLOTS, help="how many run at once; 0 skips them")
    parser.add_argument("--steps", type=int, default=20, help="the steps of each of those")
    parser.add_argument("--sleepers", type=int, default=100_000, help="0 skips them")
    parser.add_argument("--matrix", action="store_true", help="only 4 and 200 slots, 100 bytes and 20 kB, on one node")
    parser.add_argument("--round", type=json.loads, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if min(options.rounds, options.steps) < 1 or min(options.chain, options.functions, options.sleepers) < 0:
        parser.error("--rounds and --steps must be positive, and no number may be negative")
    if options.round:
        return print(json.dumps((matrix_round if options.matrix else one_round)(*options.round)))
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        variables = {**harness.environment(), "CAMPANILE_TOKEN": harness.create_keys(harness.BINARY, directory)}
        os.environ.clear()
        os.environ.update(variables)
        if options.matrix:
            for slots, size in itertools.product((4, SLOTS), (100, 20_000)):
                measure_matrix(directory, options, slots, size)
            return
        if options.chain:
            compare(directory, options, 1, 1, options.chain)
        if options.functions:
            compare(directory, options, 3, options.functions, options.steps)
        if options.sleepers:
            measure_sleepers(directory, options.sleepers)


if __name__ == "__main__":
    main()
