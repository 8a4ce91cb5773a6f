"""Converts Python's times and durations to the API's text, and back. The cluster keeps whole milliseconds."""

import functools
import math
import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any

from ._time_fields import TIME_FIELDS

type Seconds = float | timedelta
type Duration = str | float | timedelta
type Time = str | datetime

_UNIT_SECONDS = {"w": 604800, "d": 86400, "h": 3600, "m": 60, "s": 1, "ms": 0.001}
_DURATION_PART = re.compile(r"([0-9]+(?:\.[0-9]+)?)(ms|[wdhms])")
_BELOW_MILLISECONDS = re.compile(r"(?<=:\d\d\.\d{3})\d+")

naive_zone: Callable[[], tzinfo | None] | None = None
"""Returns the zone of a `datetime` that has none. Only `campanile.django` sets it, from the process's settings."""


def aware(time: datetime) -> datetime:
    if time.utcoffset() is not None:
        return time
    if naive_zone and (zone := naive_zone()):
        return time.replace(tzinfo=zone)
    raise ValueError(f"the time {time} has no time zone: use datetime.now(UTC) or .astimezone()")


def seconds(value: Duration) -> float:
    """Text is in the API's form, such as `1h30m` or `PT90M`."""
    if isinstance(value, timedelta):
        return value.total_seconds()
    if not isinstance(value, str):
        return value
    return _parse_duration(value)


@functools.lru_cache(64)
def _parse_duration(value: str) -> float:
    text = value.lower().removeprefix("p").replace("t", "", 1)
    if not text or _DURATION_PART.sub("", text):
        raise ValueError(f"{value!r} is not a duration such as 30s or 1h30m")
    return sum(float(number) * _UNIT_SECONDS[unit] for number, unit in _DURATION_PART.findall(text))


def duration(value: Seconds) -> str:
    if not 0 <= seconds(value) < math.inf:
        raise ValueError(f"a duration must be 0 or more seconds, got {value}")
    return f"{round(seconds(value) * 1000)}ms"


def convert_times(kind: str, value: Any) -> Any:
    """Converts the times and durations in a value. `kind` is `time`, `duration` or a key of `TIME_FIELDS`.

    Payloads stay as they are, and so do invalid values, which the cluster describes better.
    """
    if not kind:
        return value
    if isinstance(value, list | tuple):
        return [convert_times(kind, item) for item in value]
    if isinstance(value, Mapping) and (fields := TIME_FIELDS.get(kind)):
        return {name: convert_times(fields.get(name) or fields.get("*", ""), item) for name, item in value.items()}
    # `since` takes a duration as well as a time.
    if isinstance(value, timedelta) and kind in ("time", "duration"):
        return duration(value)
    if kind == "duration" and isinstance(value, int | float) and not isinstance(value, bool):
        return duration(value)
    if kind == "time" and isinstance(value, datetime):
        value = aware(value).astimezone(UTC).isoformat()
    return _BELOW_MILLISECONDS.sub("", value) if kind == "time" and isinstance(value, str) else value
