"""The rows of an outbox, and what an app needs of the database that holds them. This module does no I/O.

Nobody waits for the cluster's answer to a row, so all that can be checked without the cluster is checked here.
"""

import hashlib
import json
import re
import uuid
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, TypedDict

from ._call import current_trace
from ._encode import encode_json
from ._jobs import BatchJob, Key, batch_lines, key_or_random, payload_digest
from ._times import Duration, convert_times, seconds

TABLE = "campanile_outbox"
KEY_TTL = "7d"

# The cluster's limits.
PAYLOAD_BYTES = 512 * 1024
LABELS = 32
LABEL_BYTES = 128
IDEMPOTENCY_KEY_BYTES = 128
ORDERED_KEY_BYTES = 200
PRIORITIES = range(-100, 101)
LONGEST_DELAY = timedelta(days=366)

_PLACEHOLDER = re.compile(r"\{\{\s*(.*?)\s*\}\}")
_PATH_PART = re.compile(r'"([^"]*)"|([^."]+)')
_CONTENT_KEY_CHARACTERS = 32

type Execute = Callable[[str, Mapping[str, object]], Sequence[Sequence[Any]]]
"""Runs a statement with parameters such as `:app`, and returns its rows, if it has any."""


class Row(TypedDict):
    """The columns that an enqueue writes."""

    app: str
    job_key: str
    job: str
    ordered_key: str | None
    traceparent: str | None


class Database(ABC):
    """One relay's access to the table. Only the thread that has made it uses it."""

    is_postgresql: bool

    @abstractmethod
    def transact[T](self, work: Callable[[Execute], T]) -> T:
        """Commits what `work` writes. On PostgreSQL, all of it is one transaction at READ COMMITTED."""

    @abstractmethod
    def close(self) -> None: ...


class BaseOutbox(ABC):
    """By default, a job comes here only with `tx`, and the caller gets no run for it."""

    id_label: str | None = None
    """The run label that gets a row's `job_key`, by which `find_run` finds the run."""

    @abstractmethod
    def write(self, tx: object, rows: list[Row]) -> None: ...

    @abstractmethod
    async def write_async(self, tx: object, rows: list[Row]) -> None: ...

    @abstractmethod
    def open_database(self) -> Database: ...

    def is_in_transaction(self) -> bool:
        """Whether a job without `tx` comes here too."""
        return False

    async def is_in_transaction_async(self) -> bool:
        return False

    def find_run(self, task: str, id: str, timeout: Duration | None) -> str:
        """Returns the id of the run that an enqueue's `id` stands for."""
        return id

    async def find_run_async(self, task: str, id: str, timeout: Duration | None) -> str:
        return id


def outbox_rows(
    app: str,
    task: str,
    definition: Mapping[str, Any],
    jobs: Iterable[BatchJob],
    *,
    batch_key: Key | None,
    ttl: Duration | None,
    id_label: str | None,
) -> list[Row]:
    """Checks jobs, and returns their rows. `batch_key` is the idempotency key of `enqueue_many`."""
    if ttl is not None and seconds(ttl) != seconds(KEY_TTL):
        raise ValueError(f"the key of a job in a transaction lasts for {KEY_TTL}: leave out idempotency_ttl")
    jobs = list(jobs)
    lines = batch_lines(jobs, key_or_random(batch_key), has_content_keys=batch_key is not None)
    now = datetime.now(UTC)
    traceparent, _ = current_trace()
    rows: list[Row] = []
    for job, line in zip(jobs, lines, strict=True):
        fields = {"task": task, **json.loads(line)}
        if job.get("key") is None and batch_key is None:
            del fields["key"]
            job_key = uuid.uuid7()
        else:
            # A repeat has a later `at`, and perhaps other labels. The cluster must know it all the same.
            fields.setdefault("content_key", _content_key(fields["key"], job))
            job_key = uuid.uuid5(uuid.NAMESPACE_OID, fields["content_key"])
        if id_label:
            fields["labels"] = {**fields.get("labels", {}), id_label: str(job_key)}
        try:
            _fix_due_time(fields, now)
            _check_limits(fields)
            ordered_key = _ordered_key(task, definition, fields.get("payload"))
        except ValueError as error:
            raise ValueError(f"the task {task!r}: {error}") from None
        text = encode_json(fields).decode()
        rows.append(Row(app=app, job_key=str(job_key), job=text, ordered_key=ordered_key, traceparent=traceparent))
    return rows


def _content_key(key: str, job: BatchJob) -> str:
    return hashlib.sha256(f"{payload_digest(job)}{key}".encode()).hexdigest()[:_CONTENT_KEY_CHARACTERS]


def _fix_due_time(fields: dict[str, Any], now: datetime) -> None:
    """A delay counts from the enqueue, however long the row waits."""
    if "delay" in fields and "at" in fields:
        raise ValueError("give either delay or at, not both")
    if "delay" in fields:
        due = now + timedelta(seconds=seconds(fields.pop("delay")))
    elif "at" in fields:
        due = datetime.fromisoformat(fields["at"])
    else:
        return
    if due.tzinfo is None:
        raise ValueError(f"the time {fields['at']!r} has no offset")
    if due > now + LONGEST_DELAY:
        raise ValueError(f"a job must be due within {LONGEST_DELAY.days} days")
    fields["at"] = convert_times("time", due)


def _check_limits(fields: Mapping[str, Any]) -> None:
    if (size := len(encode_json(fields.get("payload")))) > PAYLOAD_BYTES:
        raise ValueError(f"the payload has {size} bytes as JSON, and the limit is {PAYLOAD_BYTES}: pass a reference")
    priority = fields.get("priority", 0)
    if type(priority) is not int or priority not in PRIORITIES:
        raise ValueError(f"priority must be an integer from {PRIORITIES[0]} to {PRIORITIES[-1]}, got {priority!r}")
    if not _is_text(fields.get("key", ""), IDEMPOTENCY_KEY_BYTES):
        raise ValueError(f"an idempotency key has at most {IDEMPOTENCY_KEY_BYTES} bytes")
    labels = fields.get("labels", {})
    if not isinstance(labels, dict) or len(labels) > LABELS:
        raise ValueError(f"labels must be a dictionary of at most {LABELS} items")
    for name, value in labels.items():
        if not name or "=" in name or not (_is_text(name, LABEL_BYTES) and _is_text(value, LABEL_BYTES)):
            raise ValueError(f"the label {name!r} needs a key without '=' and a text, of at most {LABEL_BYTES} bytes")


def _is_text(value: object, most_bytes: int) -> bool:
    return isinstance(value, str) and len(value.encode()) <= most_bytes


def _ordered_key(task: str, definition: Mapping[str, Any], payload: Any) -> str | None:
    """The other placeholders stay. They may make two keys look the same, which only holds up more rows."""
    concurrency = definition.get("concurrency") or {}
    if not concurrency.get("ordered"):
        return None
    if payload is None:
        payload = json.loads(encode_json(definition.get("payload")))

    def fill(placeholder: re.Match[str]) -> str:
        path = placeholder[1]
        parts = [quoted or bare for quoted, bare in _PATH_PART.findall(path)]
        if parts[:1] == ["payload"]:
            return _key_value(path, payload, parts[1:])
        return task if path == "task" else placeholder[0]

    return _PLACEHOLDER.sub(fill, concurrency["key"])


def _key_value(path: str, value: Any, parts: list[str]) -> str:
    for part in parts:
        if isinstance(value, list):
            value = {str(index): item for index, item in enumerate(value)}
        value = value.get(part) if isinstance(value, dict) else None
    if isinstance(value, int | float):
        return json.dumps(value)
    if not _is_text(value, ORDERED_KEY_BYTES) or "\0" in value:
        raise ValueError(f"its ordered key needs a short text, a number or a boolean in {path}")
    return str(value)
