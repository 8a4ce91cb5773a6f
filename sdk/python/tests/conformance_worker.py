"""The program that tests/conformance drives. Its README describes the arguments."""

import asyncio
import json
import os
import sys
import time
from typing import Any

from campanile import Job, PermanentError, Throttled, Worker
from conformance_app import run_script
from conformance_function import register_functions

POLL_SECONDS = 0.02


def report(event: str, job: Job) -> None:
    print(json.dumps({"event": event, "run": job.run_id, "attempt": job.attempt}), flush=True)


def block_until(file: str) -> None:
    """Blocks the event loop, which the heartbeats must survive."""
    while not os.path.exists(file):
        time.sleep(POLL_SECONDS)


async def act(job: Job) -> dict[str, Any]:
    payload = job.payload
    match payload["do"]:
        case "echo":
            return {"payload": payload, "task": job.task, "attempt": job.attempt, "traceparent": job.traceparent}
        case "fail":
            if job.attempt <= payload["times"]:
                raise RuntimeError("asked to fail")
        case "fatal":
            raise PermanentError("asked to stop")
        case "block":
            for _ in range(32 if "pipe" in payload else 0):
                asyncio.get_running_loop().run_in_executor(None, os.open, payload["pipe"], os.O_RDONLY)
            block_until(payload["file"])
        case "wait":
            job.set_progress(0.5)
            try:
                while not os.path.exists(payload["file"]):
                    await job.wait_cancelled_async(POLL_SECONDS)
                    job.raise_if_cancelled()
            except BaseException:
                report("cancelled", job)
                raise
        case "checkpoint":
            if job.checkpoint is not None:
                return {"resumed": job.checkpoint}
            await job.save_checkpoint_async({"step": 1})
            raise RuntimeError("asked to fail after a checkpoint")
        case "progress":
            for one in payload["reports"]:
                job.set_progress(one["fraction"], one.get("data"))
                if "file" in one:
                    block_until(one["file"])
            if payload.get("fatal"):
                raise PermanentError("asked to stop")
        case "throttle":
            if not os.path.exists(payload["file"]):
                raise Throttled(payload["ms"] / 1000)
        case other:
            raise PermanentError(f"unknown action {other!r}")
    return {"attempt": job.attempt}


def main(endpoints: str, queue: str, lease: str, concurrency: str, token_file: str | None = None) -> None:
    worker = Worker(endpoints, queues=[queue], lease=float(lease), concurrency=int(concurrency), token_file=token_file)

    @worker.default
    async def handle(job: Job) -> dict[str, Any]:
        report("start", job)
        try:
            return await act(job)
        finally:
            report("end", job)

    register_functions(worker)
    worker.run()


if __name__ == "__main__":
    if len(sys.argv) == 3:
        run_script(sys.argv[1], json.loads(sys.argv[2]))
    else:
        main(*sys.argv[1:])
