"""Checks and encodes a step before anything is done for it. A key must be the same in every version of every SDK."""

import functools
import hashlib
import json
import re
from annotationlib import Format, get_annotations
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from typing import Any, get_args, get_origin

from ._decode import decode
from ._encode import encode_json
from ._output_check import OutputCheck
from ._steps import NO_PAYLOAD, CallStep, RunStep, SleepStep, Step, WaitStep
from ._task import read_signature, resolve_annotation
from ._times import duration, seconds

NAME_BYTES = 128
REQUEST_STEPS = 250
REQUEST_BYTES = 768 * 1024
"""Of the steps in one request. The rest of the body limit is for the remaining fields."""
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")


@dataclass(slots=True)
class CheckedStep:
    name: str
    kind: str
    key: str
    fields: bytes
    """The JSON members that open a sleep, a wait or a call."""
    read: Callable[[Any], Any]
    """Converts the stored output."""
    body: functools.partial[Any] | None
    args: tuple[Any, ...] = ()
    output_check: OutputCheck | None = None

    def item(self, fields: bytes) -> bytes:
        return b'{"step":%b,"key":"%b",%b}' % (encode_json(self.name), self.key.encode(), fields)


def check_step(seed: str, step: Step[Any]) -> CheckedStep:
    name = step.name
    _check_name(name, "a name")
    if isinstance(step, RunStep):
        body = functools.partial(step.body, *step.args)
        key = step_key(seed, name, "run", step.args)
        (reader, check) = _result_of(body.func)
        return CheckedStep(name, "run", key, b"", reader, body, step.args, check)

    fields: dict[str, Any]
    read = _as_stored
    if isinstance(step, SleepStep):
        kind = "sleep"
        given = None
        fields = {"sleep": duration(max(seconds(step.length), 0))}
    elif isinstance(step, WaitStep):
        kind = "wait"
        given = [step.prompt, step.data]
        timeout = None if step.timeout is None else duration(max(seconds(step.timeout), 0))
        fields = {"signal": {"prompt": step.prompt}, "timeout": timeout, "payload": step.data}
        if step.signal is not None:
            _check_name(step.signal, "the name of a signal")
            given = [step.prompt, step.data, step.signal]
            fields["signal"]["name"] = step.signal
    else:
        assert isinstance(step, CallStep)
        if isinstance(step.task, str):
            fields = {"task": step.task, "payload": None if step.payload is NO_PAYLOAD else step.payload}
        else:
            fields = {"task": step.task.name, "payload": step.task._call_payload(step.payload)}
            read = step.task.read_output
        kind = "call"
        given = list(fields.values())
    key = step_key(seed, name, kind, given)
    encoded = encode_json(fields)[1:-1]
    if len(encoded) > REQUEST_BYTES:
        raise ValueError(f"its input is too large: {len(encoded)} bytes as JSON")
    return CheckedStep(name, kind, key, encoded, read, None)


def _check_name(name: object, what: str) -> None:
    if not isinstance(name, str) or not name.strip(".") or len(name.encode()) > NAME_BYTES or _CONTROL.search(name):
        raise ValueError(f"{what} must be 1 to {NAME_BYTES} bytes of text, without control characters or only dots")


def _number(text: str) -> float:
    """Other languages write 1.0 as 1."""
    number = float(text)
    return int(number) if number.is_integer() and abs(number) < 1e21 else number


_parse = json.JSONDecoder(parse_float=_number).decode
_sorted = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), sort_keys=True).encode


def step_key(seed: str, name: str, kind: str, given: object) -> str:
    try:
        text = _sorted(_parse(encode_json([seed, name, kind, given]).decode()))
    except (TypeError, ValueError, RecursionError) as error:
        raise ValueError(f"its input is not JSON: {error}") from None
    return hashlib.sha256(text.encode()).hexdigest()


def _as_stored(output: Any) -> Any:
    return output


def _result_of(body: Any) -> tuple[Callable[[Any], Any], OutputCheck]:
    """Returns how a body's stored result is read, and the check that it then is what the body has returned."""
    while isinstance(body, functools.partial):
        body = body.func
    function = body if hasattr(body, "__name__") else body.__call__
    if "return" not in get_annotations(function, format=Format.FORWARDREF):
        return _as_stored, _UNTYPED
    return _annotated_result(getattr(function, "__func__", function))


_UNTYPED = OutputCheck("", lambda: Any)


@functools.lru_cache(256)
def _annotated_result(function: Any) -> tuple[Callable[[Any], Any], OutputCheck]:
    kind = resolve_annotation(function, read_signature(function).return_annotation)
    if get_origin(kind) in (Awaitable, Coroutine):
        kind = get_args(kind)[-1]
    return functools.partial(decode, kind, path="the result"), OutputCheck("", lambda: kind)
