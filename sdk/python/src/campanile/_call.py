"""Describes one API call, and decides whether it may be repeated. This module does no I/O."""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

JSON = "application/json"
NDJSON = "application/x-ndjson"

_READING_POSTS = {"preview", "preview_backfill"}
_IDEMPOTENT_POSTS = {
    *("beat", "complete", "send_events", "signal_step", "cancel_backfill", "resume_cluster"),
    *("pause_task", "resume_task", "pause_run", "resume_run", "pause_worker", "drain_worker", "resume_worker"),
}
_SLOW_OPERATIONS = {"add_node", "remove_node", "transfer_leader", "read_dump", "delete_namespace"}
_SLOW_SECONDS = 60.0
_LONGEST_POLL_SECONDS = 30.0

_trace: ContextVar[tuple[str | None, str | None]] = ContextVar("campanile_trace", default=(None, None))


@contextmanager
def trace_context(traceparent: str | None, tracestate: str | None = None) -> Iterator[None]:
    """Sends this W3C Trace Context with every call that the current thread or task makes in the block."""
    previous = _trace.set((traceparent, tracestate))
    try:
        yield
    finally:
        _trace.reset(previous)


def encode_json(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


def duration(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"


@dataclass
class Call:
    """A request that is not yet bound to an endpoint."""

    method: str
    target: str
    headers: dict[str, str]
    content: bytes | None
    is_read: bool
    is_repeatable: bool
    """Whether a second execution changes nothing."""
    wait: float = 0.0
    """How long the node may hold the request open. It is added to the timeouts."""
    timeout: float | None = None
    """Replaces the client's timeout."""


def build_call(
    operation: str,
    method: str,
    path: str,
    *segments: object,
    query: Mapping[str, Any] | None = None,
    headers: Mapping[str, str | None] | None = None,
    body: Any = None,
    media_type: str = JSON,
) -> Call:
    """Builds a call. `path` has a `{}` for each segment. Parameters and headers that are None are left out."""
    target = path.format(*map(_escape, segments))
    parameters = {name: _query_value(value) for name, value in (query or {}).items() if value is not None}
    if parameters:
        target += "?" + urlencode(parameters, doseq=True, quote_via=quote)

    given = dict(zip(("traceparent", "tracestate"), _trace.get(), strict=True))
    given.update((name.lower(), value) for name, value in (headers or {}).items())
    sent = {name: value for name, value in given.items() if value is not None}
    if body is not None:
        sent.setdefault("content-type", media_type)

    fields = body if isinstance(body, Mapping) else {}
    is_read = method == "GET" or operation in _READING_POSTS
    # The repeat of a conditional write that succeeded would report a conflict.
    is_conditional = "if-match" in sent or "if-none-match" in sent
    is_repeatable = (
        is_read
        or bool(sent.get("idempotency-key"))
        or (operation == "claim" and bool(fields.get("claim_id")))
        or ((method == "PUT" or operation in _IDEMPOTENT_POSTS) and not is_conditional)
    )
    call = Call(method, target, sent, _encode_body(body, media_type), is_read, is_repeatable)
    if operation in _SLOW_OPERATIONS:
        call.wait = _SLOW_SECONDS
    elif "wait" in parameters or (operation == "claim" and "wait" in fields):
        call.wait = _LONGEST_POLL_SECONDS
    return call


def _escape(segment: object) -> str:
    if segment is None or segment in ("", ".", ".."):
        # These would address another resource.
        raise ValueError(f"{segment!r} is not a valid name or id")
    return quote(str(segment), safe="")


def _query_value(value: object) -> object:
    return str(value).lower() if isinstance(value, bool) else value


def _encode_body(body: Any, media_type: str) -> bytes | None:
    if body is None or isinstance(body, bytes):
        return body
    if media_type == NDJSON:
        return b"".join(encode_json(line) + b"\n" for line in body)
    return encode_json(body) if media_type.endswith("json") else str(body).encode()
