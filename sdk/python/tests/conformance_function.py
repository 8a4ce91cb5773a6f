"""The durable function of the conformance program. tests/conformance/README.md describes its scripts."""

import asyncio
import itertools
import json
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from campanile import (
    CallStep,
    Job,
    PermanentError,
    Release,
    RetryLater,
    RunStep,
    StepFailed,
    Throttled,
    WaitTimedOut,
    Worker,
)


class Interpreter:
    """For a plain handler, its coroutines call the blocking methods, and so never suspend."""

    def __init__(self, job: Job, is_async: bool) -> None:
        self.job = job
        self.is_async = is_async
        self.results: list[Any] = []

    def report(self, event: str, **fields: object) -> None:
        line = json.dumps({"event": event, "run": self.job.run_id, "attempt": self.job.attempt, **fields})
        os.write(1, f"{line}\n".encode())

    async def main(self) -> list[Any]:
        script = json.loads(Path(self.job.payload["script"]).read_bytes())
        self.report("start")
        try:
            await self.block(script)
            return self.results
        finally:
            self.report("end")

    async def block(self, operations: list[Any]) -> None:
        for operation in operations:
            await self.operate(operation)

    async def step(self, method: str, *args: Any, **options: Any) -> None:
        result = getattr(self.job.steps, method + "_async" * self.is_async)(*args, **options)
        self.results.append(await result if self.is_async else result)

    async def operate(self, op: Any) -> None:
        match op["op"]:
            case "run" | "call":
                await self.step(op["op"], *self.arguments(op))
            case "sleep":
                await self.step("sleep", op["name"], op["ms"] / 1000)
            case "wait":
                timeout = op["ms"] / 1000 if "ms" in op else None
                question = {"prompt": op.get("prompt"), "data": op.get("input"), "signal": op.get("signal")}
                await self.step("wait", op["name"], timeout=timeout, **question)
            case "first_run":
                self.results.append(self.job.first_run_id)
            case "all":
                kinds: Any = {"run": RunStep, "call": CallStep}
                await self.step("all", *(kinds[one["op"]](*self.arguments(one)) for one in op["steps"]))
            case "loop":
                for number in itertools.count():
                    await self.operate({**op, "op": "run", "name": f"{op['name']}-{number}"})
            case "try":
                try:
                    await self.block(op["steps"])
                except StepFailed as failure:
                    self.results.append({"failed": failure.step, "why": failure.why})
                    if isinstance(failure, WaitTimedOut):
                        self.results[-1]["timed_out"] = True
                    await self.block(op.get("catch", []))
                    if op.get("rethrow"):
                        raise
            case "ignore":
                with suppress(BaseException):
                    await self.block(op["steps"])
            case "progress":
                self.job.set_progress(op["fraction"], op["data"])
            case "log":
                self.job.log(op["text"])
            case "throw":
                raise PermanentError("asked to stop")

    def arguments(self, op: Any) -> tuple[Any, ...]:
        if op["op"] == "call":
            return op["name"], op["task"], op.get("input")

        async def body(given: Any, key: str) -> Any:
            self.report("body", step=op["name"], key=key, last=self.job.is_last_attempt)
            while "file" in op and not os.path.exists(op["file"]):
                await asyncio.sleep(0.02) if self.is_async else time.sleep(0.02)
            match op.get("do") if op.get("attempt", self.job.attempt) == self.job.attempt else None:
                case "fail":
                    raise RuntimeError("asked to fail")
                case "fatal":
                    raise PermanentError("asked to stop")
                case "later":
                    raise RetryLater("asked to wait", 3600)
                case "release":
                    raise Release(3600)
                case "throttle":
                    raise Throttled(3600)
                case "text":
                    return "x" * op["bytes"]
                case "not_json":
                    return object()
                case "nest":
                    await self.block(op["steps"])
            return given

        given = object() if op.get("do") == "bad_input" else op.get("input")
        return op["name"], body if self.is_async else lambda *args: without_loop(body(*args)), given


def without_loop(coroutine: Any) -> Any:
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking step has suspended")


def register_functions(worker: Worker) -> None:
    def on_thread(job: Job) -> Any:
        return without_loop(Interpreter(job, False).main())

    async def on_loop(job: Job) -> Any:
        return await Interpreter(job, True).main()

    handler = on_loop if "CONFORMANCE_ASYNCIO" in os.environ else on_thread
    for task in filter(None, os.environ.get("CONFORMANCE_FUNCTIONS", "").split(",")):
        worker.task(task, durable=True, changed=["changed", "changed-wait", "llm-*.ask"])(handler)
