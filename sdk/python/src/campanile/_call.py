"""Describes one API call, and decides whether it may be repeated. This module does no I/O."""

import functools
import os
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from ._encode import encode_json, plain
from ._resend import RESEND
from ._times import Duration, convert_times, seconds

JSON = "application/json"
NDJSON = "application/x-ndjson"
APP_HEADER = "campanile-app"

_SLOW_OPERATIONS = {"add_node", "remove_node", "transfer_leader", "read_dump", "delete_namespace"}
_SLOW_SECONDS = 60.0
_SECONDS_PER_LINE = 0.002
_SECONDS_PER_SYNCED_TASK = 0.05
_MOVE_SECONDS = 600.0
_BATCHES = {"create_batch", "trigger_batch", "send_events"}
_TRACE_HEADERS = ("traceparent", "tracestate")
_TASK_ID = re.compile(r"t(0|[1-9][0-9]{0,19})")

_trace: ContextVar[tuple[str | None, str | None]] = ContextVar("campanile_trace", default=(None, None))


@contextmanager
def trace_context(traceparent: str | None, tracestate: str | None = None) -> Iterator[None]:
    """Sends this W3C Trace Context with every call that the current thread or task makes in the block."""
    previous = _trace.set((traceparent, tracestate))
    try:
        yield
    finally:
        _trace.reset(previous)


def current_trace() -> tuple[str | None, str | None]:
    return _trace.get()


def adopt_trace(traceparent: str | None, tracestate: str | None) -> None:
    """Like `trace_context`, for all that remains of the current context."""
    _trace.set((traceparent, tracestate))


@dataclass(slots=True)
class Call:
    """A request that is not yet bound to an endpoint."""

    method: str
    target: str
    headers: dict[str, str]
    content: bytes | None
    is_read: bool
    is_repeatable: bool
    """Whether a second execution changes nothing."""
    expects: tuple[str, ...] | str | None
    """The response: the required fields of a JSON object, another media type, or None for status 204."""
    reports_refusals: bool
    """Whether the response lists items that may have been refused, and the caller may not look at them."""
    wait: float = 0.0
    """How long the node may hold the request open. It is added to the timeouts."""
    timeout: float | None = None
    """Replaces the client's timeout, unless it is 0. With any number, the call has only the default back-offs."""
    shares: object = None
    """Equal for the triggers that can be lines of one batch."""
    is_retried_by_caller: bool = False
    """A failure that another request may cure is raised as a `Failure`."""


def build_call(
    operation: str,
    method: str,
    path: str,
    *segments: object,
    expects: tuple[str, ...] | str | None,
    query: Mapping[str, Any] | None = None,
    headers: Mapping[str, Any] | None = None,
    body: Any = None,
    media_type: str = JSON,
) -> Call:
    """Builds a call. `path` has a `{}` for each segment. Parameters and headers that are None are left out."""
    target = path.format(*map(_escape, segments))
    query = convert_times(f"{operation}.query", query or {})
    parameters = {name: _query_value(value) for name, value in query.items() if value is not None}
    if parameters:
        target += "?" + urlencode(parameters, doseq=True, quote_via=quote)

    given = dict(zip(_TRACE_HEADERS, _trace.get(), strict=True))
    given.update((name.lower(), value) for name, value in convert_times(f"{operation}.header", headers or {}).items())
    fields = body if isinstance(body, Mapping) else {}
    if given.get("idempotency-key"):
        given["idempotency-key"] = key_text(given["idempotency-key"])
    elif "idempotency-key" in given and _gets_default_key(operation, fields):
        given["idempotency-key"] = random_key()
    sent = {name: value for name, value in given.items() if value is not None}
    if body is not None:
        sent.setdefault("content-type", media_type)

    is_read = RESEND[operation] == "read"
    is_repeatable = _is_repeatable(operation, segments, sent, fields)
    content = _encode_body(operation, body, media_type)
    reports_refusals = operation in _BATCHES and parameters.get("mode") != "dry_run"
    call = Call(method, target, sent, content, is_read, is_repeatable, expects, reports_refusals)
    if operation in _SLOW_OPERATIONS:
        call.wait = _SLOW_SECONDS
    elif operation == "sync_tasks":
        call.wait = _sync_seconds(fields)
    elif content and media_type == NDJSON:
        call.wait = content.count(b"\n") * _SECONDS_PER_LINE
    elif wait := parameters.get("wait") or (operation == "claim" and fields.get("wait")):
        call.wait = seconds(wait)
    return call


def trigger_call(namespace: str, name: str, body: Any, key: str, ttl: Duration | None, app: str | None) -> Call:
    """Builds the most frequent call, with less work than `build_call`."""
    target = _trigger_target(namespace, name)
    trace = _trace.get()
    headers = {"idempotency-key": key}
    content = None
    if trace != (None, None):
        headers.update(
            (header, value) for header, value in zip(_TRACE_HEADERS, trace, strict=True) if value is not None
        )
    if ttl is not None:
        ttl = headers["idempotency-ttl"] = convert_times("duration", ttl)
    if app:
        headers[APP_HEADER] = app
    if body:
        headers["content-type"] = JSON
        content = encode_json(body)
    # A header loses the spaces around its value, and a line does not.
    shares = (namespace, trace, ttl, app) if key.isprintable() and key == key.strip() else None
    return Call("POST", target, headers, content, False, True, ("run", "occurrence_id"), False, 0.0, None, shares)


@functools.lru_cache(256, typed=True)
def _trigger_target(namespace: str, name: str) -> str:
    return f"/v1/namespaces/{_escape(namespace)}/tasks/{_escape(name)}/trigger"


def random_key() -> str:
    """It begins with the time, so that a node need not look for it among older keys."""
    return f"{time.time_ns() // 1_000_000:012x}{os.urandom(10).hex()}"


def key_text(key: object) -> str:
    """`str` of just any object may differ between processes, or be the same for two keys."""
    with suppress(TypeError):
        if isinstance(text := plain(key), str) or type(text) is int:
            return str(text)
    raise TypeError(f"an idempotency key must be text, an integer or a UUID, got a {type(key).__name__}")


def _is_repeatable(
    operation: str, segments: tuple[object, ...], headers: Mapping[str, str], fields: Mapping[str, Any]
) -> bool:
    match RESEND[operation]:
        case "read":
            return True
        case "always":
            # The repeat of a conditional write that succeeded would report a conflict.
            return "if-match" not in headers and "if-none-match" not in headers
        case "with_key":
            return bool(fields.get("claim_id") if operation == "claim" else headers.get("idempotency-key"))
        case "by_id":
            return _is_task_id(str(segments[-1]))
        case "never":
            return False


def _sync_seconds(request: Mapping[str, Any]) -> float:
    """The request does not show how many runs a sync will move."""
    least = _MOVE_SECONDS if request.get("move_runs") else _SLOW_SECONDS
    return least + len(request.get("tasks", ())) * _SECONDS_PER_SYNCED_TASK


def _is_task_id(name: str) -> bool:
    """A larger number is a valid name."""
    return bool(_TASK_ID.fullmatch(name)) and int(name[1:]) < 2**64


def _gets_default_key(operation: str, fields: Mapping[str, Any]) -> bool:
    # `trigger_task` is `trigger` without a key. A replay takes a key only if it lists its runs.
    return operation != "trigger_task" and (operation != "replay_dead" or bool(fields.get("runs")))


def _escape(segment: object) -> str:
    if segment is None or segment in ("", ".", ".."):
        # These would address another resource.
        raise ValueError(f"{segment!r} is not a valid name or id")
    return quote(str(segment), safe="")


def _query_value(value: object) -> Any:
    return str(value).lower() if isinstance(value, bool) else value


def _encode_body(operation: str, body: Any, media_type: str) -> bytes | None:
    if body is None or isinstance(body, bytes):
        return body
    if media_type == NDJSON:
        return b"".join(encode_json(convert_times(f"{operation}.body", line)) + b"\n" for line in body)
    return encode_json(convert_times(f"{operation}.body", body))
