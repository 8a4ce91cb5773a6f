"""The app that the tests of `python -m campanile` copy into their directory, as `jobs.py`."""

import asyncio
import ctypes
import os
import subprocess
import sys
import time
from contextvars import ContextVar
from pathlib import Path

from campanile import App, Release, RetryLater

VERSION = 1
ONCE = {"max_attempts": 1}
ORDERED = {"key": "one", "limit": 1, "ordered": True}
app = App(name="shop", queue="q")
around = ContextVar("around")


def make():
    return app


@app.around_job
def note_process(job):
    around.set(os.getpid())
    yield


def exists(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def started(*pids):
    Path("starting").write_text(" ".join(map(str, (os.getpid(), *pids))))
    os.rename("starting", "started")


@app.task()
def version():
    return VERSION


@app.task(queue="other")
def grow(mebibytes: int):
    globals()["leak"] = b"x" * (mebibytes << 20)
    return os.getpid()


@app.task()
def wait(should: bool, job):
    with open("starts", "a") as starts:
        print(job.run_id, file=starts)
    if should:
        job.set_progress(0.5)
        started()
        while not Path("proceed").exists():
            job.raise_if_cancelled()
            time.sleep(0.02)
    return job.attempt


@app.task(retry={"max_attempts": 2})
async def resume(text: str, job):
    await asyncio.sleep(0)
    await job.save_checkpoint_async((job.checkpoint or 0) + 1)
    if job.checkpoint is None:
        raise Release
    if job.checkpoint == 1:
        raise RetryLater("not yet", 0)
    job.log("resumed", job.checkpoint)
    return [len(text), job.attempt, around.get() == os.getpid()]


@app.task(retry=ONCE)
def die(status: int):
    os._exit(status) if status >= 0 else os.kill(os.getpid(), -status)


def block(should: bool):
    """Holds the interpreter lock, or returns what is left of the job that did."""
    if should:
        started(*(subprocess.Popen(["sleep", "120"], start_new_session=leaves).pid for leaves in (False, True)))
        ctypes.PyDLL(None).sleep(120)
    return list(filter(exists, Path("started").read_text().split()))


app.task("block", concurrency=ORDERED)(block)
app.task("time_out", concurrency=ORDERED, timeout=2, retry=ONCE)(block)
app.task("block_once", delivery="at_most_once")(block)
app.task("wait_once", delivery="at_most_once")(wait.function)
app.task("flags")(lambda: [sys.flags.utf8_mode, sys.flags.optimize, sys.warnoptions, sys._xoptions])
