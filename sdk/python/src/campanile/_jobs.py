"""The clients' operations on jobs, written once for both senders. This module does no I/O."""

import hashlib
import math
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from typing_extensions import TypedDict

from . import types
from ._call import NDJSON, build_call, random_key
from ._encode import encode_json
from ._errors import ApiError, CampanileError, OutcomeUnknownError, api_error, batch_error
from ._failover import BACK_OFFS, FIRST_BACK_OFF, KINDS, Kind
from ._sender import Calls
from ._times import Duration, Time, convert_times, seconds

ENDED = ("succeeded", "failed", "cancelled", "timed_out", "missed")
CHUNK_LINES = 1000
CHUNK_BYTES = 4 * 1024 * 1024
WAITERS = 64
"""How many callers of one client wait for runs with long polls. The others poll, so that none waits for another."""
LONGEST_WAIT = 30.0
FIRST_PAUSE, LONGEST_PAUSE = 0.05, 2.0

_NAMESPACE = "/v1/namespaces/{}/"


class JobOptions(TypedDict, total=False):
    """When a job is due, and what it carries beside its payload."""

    delay: Duration | None
    at: Time | None
    priority: int | None
    labels: Mapping[str, str] | None


class BatchJob(JobOptions, total=False):
    """One job of `trigger_many`. `key` is its idempotency key."""

    payload: Any
    key: str | None


class RunFilter(TypedDict, total=False):
    """Selects runs. `labels` are the task's, and `run_labels` the job's. Without another filter, `all` is required."""

    task: str
    states: Sequence[types.RunState]
    labels: Mapping[str, str]
    run_labels: Mapping[str, str]
    delayed: bool
    since: Time
    until: Time
    all: bool
    dry_run: bool


class Jobs:
    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._waiters = threading.Semaphore(WAITERS)

    def trigger_many(
        self, name: str, jobs: Iterable[BatchJob], key: str | None, ttl: Duration | None
    ) -> Calls[list[types.Triggered]]:
        key = key_or_random(key)
        prefix = hashlib.sha256(key.encode()).hexdigest()[:32]
        # An invalid job raises before any is sent.
        lines = [_line(index, job, f"{prefix}-{index}") for index, job in enumerate(jobs)]
        batch = _Batch(len(lines))
        for chunk in _chunks(lines):
            try:
                yield from self._send_chunk(name, chunk, ttl, batch)
            except CampanileError as error:
                error.idempotency_key = key
                if not any(batch.results) and not batch.errors:
                    raise
                for index in range(min(chunk), len(lines)):
                    if not batch.results[index]:
                        batch.errors.setdefault(index, error)
                break
        if batch.errors:
            failure = batch_error(batch.results, batch.errors)
            failure.idempotency_key = key
            raise failure
        return batch.results

    def _send_chunk(self, name: str, chunk: dict[int, bytes], ttl: Duration | None, batch: "_Batch") -> Calls[None]:
        """Sends a line again if a node could not take it just then."""
        for attempt in range(BACK_OFFS + 1):
            if attempt:
                yield FIRST_BACK_OFF * 2 ** (attempt - 1)
            call = build_call(
                "trigger_batch",
                "POST",
                _NAMESPACE + "tasks/{}/trigger:batch",
                self._namespace,
                name,
                body=b"".join(chunk.values()),
                media_type=NDJSON,
                headers={"Idempotency-TTL": ttl},
                expects=NDJSON,
            )
            # Every line has a key.
            call.is_repeatable, call.reports_refusals = True, False
            try:
                answers = yield call
            except ApiError as error:
                if error.status != 413:
                    raise
                # One line, or a proxy's limit, must not fail the other lines.
                if len(chunk) == 1:
                    batch.errors[min(chunk)] = error
                    return
                items = list(chunk.items())
                for half in (items[: len(items) // 2], items[len(items) // 2 :]):
                    yield from self._send_chunk(name, dict(half), ttl, batch)
                return
            chunk = {
                index: line
                for (index, line), answer in zip(chunk.items(), answers, strict=True)
                if batch.record(index, answer)
            }
            if not chunk:
                return

    def wait_for_run(self, id: str, timeout: Duration | None) -> Calls[types.RunView]:
        deadline = math.inf if timeout is None else time.monotonic() + seconds(timeout)
        pause, can_wait = FIRST_PAUSE, True
        while True:
            asked_at = time.monotonic()
            waits = can_wait and asked_at < deadline and self._waiters.acquire(blocking=False)
            query = {"wait": min(deadline - asked_at, LONGEST_WAIT) if waits else None}
            try:
                path = _NAMESPACE + "runs/{}"
                run: types.RunView = yield build_call(
                    "get_run", "GET", path, self._namespace, id, query=query, expects=("state",)
                )
            except ApiError as error:
                # An older node has no `wait`.
                if not waits or error.code not in ("unknown_field", "level_too_low"):
                    raise
                can_wait = False
                continue
            finally:
                if waits:
                    self._waiters.release()
            if run["state"] in ENDED:
                return run
            if time.monotonic() >= deadline:
                raise TimeoutError(f"run {id} is still {run['state']}")
            yield max(min(asked_at + pause, deadline) - time.monotonic(), 0)
            pause = min(pause * 1.5, LONGEST_PAUSE)

    def change_matching(self, verb: str, selection: RunFilter) -> Calls[list[types.SelectedRun]]:
        body: dict[str, Any] = dict(selection)
        runs: list[types.SelectedRun] = []
        while True:
            path = f"{_NAMESPACE}runs:{verb}"
            page = yield build_call(f"{verb}_runs", "POST", path, self._namespace, body=body, expects=("runs",))
            runs += page["runs"]
            if not page.get("next_page_token"):
                return runs
            body["page_token"] = page["next_page_token"]


class _Batch:
    """What has become of each job so far."""

    def __init__(self, length: int) -> None:
        self.results: list[Any] = [None] * length
        self.errors: dict[int, CampanileError] = {}

    def record(self, index: int, answer: Any) -> bool:
        """Returns whether to send the job again."""
        earlier = self.errors.pop(index, None)
        if "job" in answer:
            self.results[index] = answer["job"]
            return False
        error = self.errors[index] = api_error(answer["error"], answer["status"])
        kind = KINDS.get(answer["error"]["code"])
        if kind is Kind.INDETERMINATE or isinstance(earlier, OutcomeUnknownError):
            self.errors[index] = OutcomeUnknownError(f"the job may be stored: {error}", error.problem, error.status)
        return kind is not None


def key_or_random(key: str | None, default: str | None = None) -> str:
    if key == "":
        raise ValueError("the idempotency key is empty; pass None for a random one")
    return key or default or random_key()


def trigger_body(payload: Any, options: JobOptions) -> Any:
    if not options:
        return None if payload is None else {"payload": payload}
    fields = _given({**options, "payload": payload}, {*JobOptions.__annotations__, "payload"})
    return convert_times("trigger_task.body", fields) or None


def _given(job: Mapping[str, Any], known: Iterable[str]) -> dict[str, Any]:
    if unknown := job.keys() - known:
        raise TypeError(f"a job has no option {min(unknown)!r}")
    return {name: value for name, value in job.items() if value is not None}


def _line(index: int, job: BatchJob, default_key: str) -> bytes:
    if not isinstance(job, Mapping):
        raise TypeError(f"the job at index {index} is not a dictionary such as {{'payload': …}}")
    try:
        fields = {**_given(job, BatchJob.__annotations__), "key": key_or_random(job.get("key"), default_key)}
        return encode_json(convert_times("trigger_batch.body", fields)) + b"\n"
    except (TypeError, ValueError) as error:
        kind = TypeError if isinstance(error, TypeError) else ValueError
        raise kind(f"the job at index {index}: {error}") from None


def _chunks(lines: list[bytes]) -> Iterator[dict[int, bytes]]:
    chunk: dict[int, bytes] = {}
    size = 0
    for index, line in enumerate(lines):
        if chunk and (len(chunk) == CHUNK_LINES or size + len(line) > CHUNK_BYTES):
            yield chunk
            chunk, size = {}, 0
        chunk[index] = line
        size += len(line)
    if chunk:
        yield chunk
