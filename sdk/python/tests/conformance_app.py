"""Does one thing with an app, as a script of tests/conformance describes it, and prints the result."""

import asyncio
import json
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from campanile import App, AsyncClient, CampanileError, EnqueueCall, Job, Worker


@dataclass
class Charge:
    order: int


@dataclass
class Refund:
    order: int


def pay(payments: list[Charge | Refund]) -> None:
    pass


def echo(payload: Any) -> Any:
    return payload


def echo_number(number: int) -> int:
    return number


def add_label(call: EnqueueCall) -> Iterator[None]:
    for job in call.jobs:
        job["labels"] = {"via": "middleware"}
    yield


def fail_on_request(job: Job) -> Iterator[None]:
    if "break" in job.labels and not job.is_last_attempt:
        raise RuntimeError("the middleware failed")
    yield


def declare(app: App, name: str, numbers: bool = False, file: str = "", **options: Any) -> None:
    def wait(job: Job) -> Any:
        while file and not os.path.exists(file) and not job.cancelled:
            time.sleep(0.02)
        return job.payload

    if numbers:
        app.task(name, **options)(echo_number)
    else:
        app.task(name, **options)(wait)


async def trigger_rounds(endpoints: str, rounds: list[list[dict[str, Any]]]) -> list[dict[str, str]]:
    async def trigger(task: str, payload: Any, priority: int) -> dict[str, str]:
        try:
            return {"run": (await client.trigger(task, payload, priority=priority))["run"]}
        except CampanileError as error:
            return {"error": str(error)}

    answers: list[dict[str, str]] = []
    async with AsyncClient(endpoints) as client:
        for jobs in rounds:
            answers += await asyncio.gather(*(trigger(**job) for job in jobs))
    return answers


def act(app: App, do: str, task: str = "", **fields: Any) -> Any:
    match do:
        case "sync":
            return app.sync(**fields)
        case "enqueue":
            runs = app.task(task)(echo).enqueue_many(fields["payloads"], idempotency_key=fields.get("key"))
            return [run.id for run in runs]
        case "corrupt":
            return app.task(task)(pay).enqueue([Refund(7)]).id
        case "result":
            return app.task(task)(echo).run(fields["run"]).result()
    raise ValueError(f"cannot do {do!r}")


def run_script(endpoints: str, script: dict[str, Any]) -> None:
    name = script.pop("name")
    app = App(endpoints, name=name, queue=name)
    app.around_enqueue(add_label)
    app.around_job(fail_on_request)
    for declared in script.pop("tasks", ()):
        declare(app, **declared)
    if script["do"] == "work":
        app.worker(concurrency=1, drain_timeout=0).run()
    elif script["do"] == "work_plain":
        worker = Worker(endpoints, queues=[name])
        worker.task(script["task"])(lambda job: None)
        worker.run()
    elif script["do"] == "trigger":
        print(json.dumps({"result": asyncio.run(trigger_rounds(endpoints, script["rounds"]))}))
    else:
        try:
            print(json.dumps({"result": act(app, **script)}))
        except (CampanileError, TypeError) as error:
            print(json.dumps({"error": str(error)}))
