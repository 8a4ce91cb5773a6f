"""Prints how many empty jobs a worker does per second. The jobs wait in the queue before the worker starts."""

import argparse
import itertools
import time
import uuid

from campanile import Client, Job, Worker
from campanile.types import TaskSpecSentBack

BATCH = 2000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("endpoint")
    parser.add_argument("--jobs", type=int, default=20_000)
    parser.add_argument("--concurrency", type=int, default=1000)
    parser.add_argument("--async", dest="is_async", action="store_true", help="use an async handler")
    options = parser.parse_args()

    namespace = f"bench-{uuid.uuid4().hex[:8]}"
    with Client(options.endpoint, namespace=namespace) as client:
        client.create_namespace(namespace, {})
        try:
            fill_queue(client, options.jobs)
            worker = Worker(options.endpoint, namespace=namespace, queues=["bench"], concurrency=options.concurrency)
            seconds, processor_seconds = measure(worker, options.jobs, options.is_async)
            succeeded = sum(minute["succeeded"] for minute in client.count_runs()["items"])
        finally:
            client.delete_namespace(namespace, force=True)
    if succeeded != options.jobs:
        raise SystemExit(f"only {succeeded} of {options.jobs} jobs succeeded")
    print(
        f"{succeeded / seconds:.0f} empty jobs/s ({succeeded} jobs, concurrency {options.concurrency}, "
        f"{processor_seconds / succeeded * 1e6:.0f} µs of the worker's processor time each)"
    )


def fill_queue(client: Client, jobs: int) -> None:
    task: TaskSpecSentBack = {"schedules": [{"delay": "0s"}], "target": {"queue": {"name": "bench"}}}
    for start in range(0, jobs, BATCH):
        for line in client.create_batch([task] * min(BATCH, jobs - start), idempotency_key=str(start)):
            if line["status"] != 201:
                raise SystemExit(f"cannot create a job: {line}")
    while client.get_queue("bench")["waiting"] < jobs:
        time.sleep(0.1)


def measure(worker: Worker, jobs: int, is_async: bool) -> tuple[float, float]:
    """Returns the elapsed and the processor time until the cluster has every result."""
    numbers = itertools.count(1)

    def handle(_: Job) -> None:
        if next(numbers) == jobs:
            worker.drain()

    async def handle_async(job: Job) -> None:
        handle(job)

    worker.default(handle_async if is_async else handle)
    started, processor_started = time.perf_counter(), time.process_time()
    worker.run()
    return time.perf_counter() - started, time.process_time() - processor_started


if __name__ == "__main__":
    main()
