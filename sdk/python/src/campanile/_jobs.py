"""The clients' operations on jobs, written once for both senders. This module does no I/O."""

import hashlib
import itertools
import json
import math
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, TypedDict
from uuid import UUID

from . import types
from ._call import APP_HEADER, NDJSON, build_call, key_text, random_key
from ._encode import encode_json
from ._errors import ApiError, CampanileError, OutcomeUnknownError, api_error, batch_error
from ._failover import BACK_OFFS, KINDS, Kind, back_off
from ._log import log
from ._sender import Calls
from ._settings import Settings
from ._times import Duration, Time, convert_times, seconds

type Key = str | int | UUID
"""An idempotency key."""

CHUNK_LINES = 1000
CHUNK_BYTES = 4 * 1024 * 1024
ERASE_PAUSE = 0.5
"""The seconds that cancelled runs get to end, before the next pass of an erasure."""

_UNSUCCESSFUL = ("failed", "timed_out", "cancelled", "missed")
_NAMESPACE = "/v1/namespaces/{}/"
_encode_sorted = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), sort_keys=True).encode


class JobOptions(TypedDict, total=False):
    """When a job is due, and what it carries beside its payload."""

    delay: Duration | None
    at: Time | None
    priority: int | None
    labels: Mapping[str, str] | None


class BatchJob(JobOptions, total=False):
    """One job of `trigger_many`. `key` is its idempotency key."""

    payload: Any
    key: Key | None


class JobWithDigest(dict[str, Any]):
    """A `BatchJob` whose content key does not come from its own fields."""

    def __init__(self, job: BatchJob, digest: str) -> None:
        super().__init__(job)
        self.digest = digest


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
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._namespace = settings.namespace

    def trigger_many(
        self, name: str, jobs: Iterable[BatchJob], given_key: Key | None, ttl: Duration | None, app: str | None
    ) -> Calls[list[types.Triggered]]:
        key = key_or_random(given_key)
        has_own_key: list[bool] = []

        def noting_keys() -> Iterator[BatchJob]:
            """A generator may yield one dictionary again and again, so each job is read in its turn."""
            for job in jobs:
                yield job
                has_own_key.append(given_key is not None or job.get("key") is not None)

        # An invalid job raises before any is sent.
        lines = batch_lines(noting_keys(), key, has_content_keys=given_key is not None)
        batch = _Batch(len(lines))
        for chunk in _chunks(lines):
            try:
                yield from self._send_chunk(name, chunk, {"Idempotency-TTL": ttl, APP_HEADER: app}, batch)
            except CampanileError as error:
                error.idempotency_key = key
                if not any(batch.results) and not batch.errors:
                    raise
                for index in range(min(chunk), len(lines)):
                    if not batch.results[index]:
                        batch.errors.setdefault(index, error)
                break
        for answer, is_own in zip(batch.results, has_own_key, strict=True):
            if answer:
                warn_if_nothing_runs(name, answer, has_own_key=is_own)
        if batch.errors:
            failure = batch_error(batch.results, batch.errors)
            failure.idempotency_key = key
            raise failure
        return batch.results

    def _send_chunk(self, name: str, chunk: dict[int, bytes], headers: dict[str, Any], batch: _Batch) -> Calls[None]:
        """Sends a line again if a node could not take it just then."""
        deadline = time.monotonic() + self._settings.timeout
        for back_offs in itertools.count():
            call = build_call(
                "trigger_batch",
                "POST",
                _NAMESPACE + "tasks/{}/trigger:batch",
                self._namespace,
                name,
                body=b"".join(chunk.values()),
                media_type=NDJSON,
                headers=headers,
                expects=NDJSON,
            )
            # Every line has a key.
            call.is_repeatable = True
            call.reports_refusals = False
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
                    yield from self._send_chunk(name, dict(half), headers, batch)
                return
            chunk = {
                index: line
                for (index, line), answer in zip(chunk.items(), answers, strict=True)
                if batch.record(index, answer)
            }
            if not chunk:
                return
            if batch.errors.keys() >= chunk.keys():
                is_patient = self._settings.uses_whole_timeout
                left = deadline - time.monotonic() if is_patient else math.inf
                if left <= 0 or (back_offs >= BACK_OFFS and not is_patient):
                    return
                yield back_off(back_offs, left)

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

    def erase(self, run_labels: Mapping[str, str], timeout: Duration) -> Calls[types.ErasedRuns]:
        if not isinstance(run_labels, Mapping) or not run_labels:
            raise ValueError(f"erase needs at least one run label, such as {{'customer': 'acme'}}, got {run_labels!r}")
        deadline = time.monotonic() + seconds(timeout)
        while True:
            erasure = yield from self._erase_pages(run_labels)
            if time.monotonic() >= deadline or not any(run["reason"] == "live" for run in erasure["remaining"]):
                return erasure
            yield ERASE_PAUSE

    def _erase_pages(self, run_labels: Mapping[str, str]) -> Calls[types.ErasedRuns]:
        body: dict[str, Any] = {"run_labels": run_labels}
        total: types.ErasedRuns = {"erased": 0, "remaining": []}
        while True:
            path = f"{_NAMESPACE}runs:erase"
            page = yield build_call("erase_runs", "POST", path, self._namespace, body=body, expects=("erased",))
            total["erased"] += page["erased"]
            total["remaining"] += page["remaining"]
            if not page.get("next_page_token"):
                return total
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


def warn_if_nothing_runs(task: str, job: types.Triggered, *, has_own_key: bool) -> types.Triggered:
    """A random key is repeated only after a lost answer, and the run that stands is then the caller's new job."""
    is_deduplicated = job.get("deduplicated")
    if job.get("state") in _UNSUCCESSFUL and (is_deduplicated or (has_own_key and job.get("repeated"))):
        key = "dedup key" if is_deduplicated else "idempotency key"
        message = "the task %r: nothing new will run, because run %s has the job's %s, and has ended as %s"
        log.warning(message, task, job["run"], key, job["state"])
    return job


def key_or_random(key: Key | None, default: str | None = None) -> str:
    if key == "":
        raise ValueError("the idempotency key is empty; pass None for a random one")
    return (default or random_key()) if key is None else key_text(key)


def trigger_body(payload: Any, options: JobOptions) -> Any:
    if not options:
        return None if payload is None else {"payload": payload}
    fields = _given({**options, "payload": payload}, {*JobOptions.__annotations__, "payload"})
    return convert_times("trigger_task.body", fields) or None


def _given(job: Mapping[str, Any], known: Iterable[str]) -> dict[str, Any]:
    if unknown := job.keys() - known:
        raise TypeError(f"a job has no option {min(unknown)!r}")
    return {name: value for name, value in job.items() if value is not None}


def batch_lines(jobs: Iterable[BatchJob], key: str, *, has_content_keys: bool) -> list[bytes]:
    """A job without a key gets one from the batch's `key`."""
    prefix = hashlib.sha256(key.encode()).hexdigest()[:32]
    lines = []
    digests = []
    for index, job in enumerate(jobs):
        lines.append(_line(index, job, f"{prefix}-{index}"))
        digests.append(job.digest if isinstance(job, JobWithDigest) else None)
    return list(_with_content_keys(lines, digests, prefix)) if has_content_keys else lines


def _line(index: int, job: BatchJob, default_key: str) -> bytes:
    if not isinstance(job, Mapping):
        raise TypeError(f"the job at index {index} is not a dictionary such as {{'payload': …}}")
    try:
        fields = {**_given(job, BatchJob.__annotations__), "key": key_or_random(job.get("key"), default_key)}
        return encode_json(convert_times("trigger_batch.body", fields)) + b"\n"
    except (TypeError, ValueError) as error:
        kind = TypeError if isinstance(error, TypeError) else ValueError
        raise kind(f"the job at index {index}: {error}") from None


def payload_digest(job: BatchJob) -> str:
    """That of a line without options."""
    return _digest({} if job.get("payload") is None else {"payload": json.loads(encode_json(job["payload"]))})


def _digest(fields: Mapping[str, Any]) -> str:
    return hashlib.sha256(_encode_sorted(fields).encode()).hexdigest()[:32]


def _with_content_keys(lines: list[bytes], digests: list[str | None], prefix: str) -> Iterator[bytes]:
    """Lets the node know a job that has another position in a repeat of the call."""
    seen: Counter[str] = Counter()
    for index, line in enumerate(lines):
        fields = json.loads(line)
        if fields.pop("key") != f"{prefix}-{index}":
            yield line
            continue
        digest = digests[index] or _digest(fields)
        yield f'{{"content_key":"{prefix}-{digest}-{seen[digest]}",'.encode() + line[1:]
        seen[digest] += 1


def _chunks(lines: list[bytes]) -> Iterator[dict[int, bytes]]:
    chunk: dict[int, bytes] = {}
    size = 0
    for index, line in enumerate(lines):
        if chunk and (len(chunk) == CHUNK_LINES or size + len(line) > CHUNK_BYTES):
            yield chunk
            chunk = {}
            size = 0
        chunk[index] = line
        size += len(line)
    if chunk:
        yield chunk
