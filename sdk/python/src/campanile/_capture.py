"""Catches the jobs that an app enqueues in a test. No call of its clients may reach a cluster meanwhile."""

import json
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from . import types
from ._app import App
from ._call import Call
from ._client import AsyncClient, Client
from ._encode import encode_json
from ._jobs import BatchJob, key_or_random, trigger_body
from ._sender import AsyncSender, Sender


@dataclass
class CapturedJob:
    """A job as the enqueue middleware has left it."""

    task: str
    payload: Any
    """As parsed JSON."""
    options: dict[str, Any]
    """Those of `delay`, `at`, `priority` and `labels` that it has."""
    idempotency_key: str


@contextmanager
def capture_jobs(app: App) -> Iterator[list[CapturedJob]]:
    """Yields a list that gets the jobs of the app, from any thread and by any form of enqueue. None is stored or run.

    Payloads are checked and middleware runs as usual, and a repeated idempotency key adds no job. Any other call of the
    app's clients, such as `run.result()`, raises `RuntimeError`.
    """
    recorder = _Recorder()
    clients = (app.client, app.async_client)
    app.client = _Client(recorder, app)
    app.async_client = _AsyncClient(recorder, app)
    try:
        yield recorder.jobs
    finally:
        app.client, app.async_client = clients


class _Recorder:
    def __init__(self) -> None:
        self.jobs: list[CapturedJob] = []
        self._answers: dict[tuple[str, str], types.Triggered] = {}

    def add_one(self, name: str, payload: Any, options: Mapping[str, Any]) -> types.Triggered:
        job: Any = {key: value for key, value in options.items() if key not in ("app", "idempotency_ttl", "wait")}
        job["key"] = job.pop("idempotency_key", None)
        return self._add(name, {**job, "payload": payload}, None)

    def add_many(self, name: str, jobs: Iterable[BatchJob], options: Mapping[str, Any]) -> list[types.Triggered]:
        key = key_or_random(options.get("idempotency_key"))
        return [self._add(name, job, f"{key}-{index}") for index, job in enumerate(jobs)]

    def _add(self, name: str, job: Mapping[str, Any], default_key: str | None) -> types.Triggered:
        options: Any = {key: value for key, value in job.items() if value is not None}
        payload = options.pop("payload", None)
        key = key_or_random(options.pop("key", None), default_key)
        # This raises what a real client would.
        body = json.loads(encode_json(trigger_body(payload, options) or {}))
        if first := self._answers.get((name, key)):
            return {**first, "repeated": True, "state": "pending"}
        self.jobs.append(CapturedJob(name, body.get("payload"), options, key))
        number = len(self.jobs)
        occurrence = f"t0-{time.time_ns() // 1_000_000}-m{number}"
        self._answers[name, key] = {"run": f"captured-{number}", "occurrence_id": occurrence}
        return self._answers[name, key]


def _refusal(call: Call) -> RuntimeError:
    return RuntimeError(f"capture_jobs has no cluster for {call.method} {call.target}. Use a LocalNode instead")


class _NoSender(Sender):
    def send(self, call: Call) -> Any:
        raise _refusal(call)


class _NoAsyncSender(AsyncSender):
    async def send(self, call: Call) -> Any:
        raise _refusal(call)


class _Client(Client):
    _stores_jobs = False

    def __init__(self, recorder: _Recorder, app: App) -> None:
        super().__init__(app._endpoints, **app._options)
        self._sender = _NoSender(self._sender.settings)
        self._recorder = recorder

    def trigger(self, name: str, payload: Any = None, **options: Any) -> types.Triggered:
        return self._recorder.add_one(name, payload, options)

    def trigger_many(self, name: str, jobs: Iterable[BatchJob], **options: Any) -> list[types.Triggered]:
        return self._recorder.add_many(name, jobs, options)


class _AsyncClient(AsyncClient):
    def __init__(self, recorder: _Recorder, app: App) -> None:
        super().__init__(app._endpoints, **app._options)
        self._sender = _NoAsyncSender(self._sender.settings)
        self._recorder = recorder

    async def trigger(self, name: str, payload: Any = None, **options: Any) -> types.Triggered:
        return self._recorder.add_one(name, payload, options)

    async def trigger_many(self, name: str, jobs: Iterable[BatchJob], **options: Any) -> list[types.Triggered]:
        return self._recorder.add_many(name, jobs, options)
