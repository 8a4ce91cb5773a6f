"""Writes values as JSON. A value that JSON has no type for gets the form that Pydantic gives it."""

import dataclasses
import functools
import json
from collections import deque
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any
from uuid import UUID

_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def encode_json(value: object) -> bytes:
    try:
        return _encode(value).encode()
    except TypeError:
        # The encoder's own hook does not see the keys of dictionaries.
        return _encode(plain(value)).encode()


def plain(value: Any, exclude_unset: bool = False) -> Any:
    """With `exclude_unset`, Pydantic's models leave out the fields that were not given."""
    if type(value) in (str, int):
        return value
    if isinstance(value, Enum):
        return plain(value.value)
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, Mapping):
        members = {plain(key): plain(item, exclude_unset) for key, item in value.items()}
        if len(members) < len(value):
            raise ValueError("two keys of a dictionary are the same in JSON")
        return members
    if isinstance(value, list | tuple | deque):
        return [plain(item, exclude_unset) for item in value]
    if isinstance(value, AbstractSet):
        # A request that repeats an idempotency key must have the same bytes in every process.
        return sorted((plain(item, exclude_unset) for item in value), key=_encode)
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        whole, fraction = divmod(abs(value), timedelta(seconds=1))
        digits = f"{whole}.{fraction.microseconds:06}".rstrip("0").rstrip(".")
        return f"{'-' if value < timedelta() else ''}PT{digits}S"
    if isinstance(value, UUID | Decimal | PurePath):
        return str(value)
    if not isinstance(value, type):
        if hasattr(value, "model_dump"):
            return value.model_dump(mode="json", by_alias=True, round_trip=True, exclude_unset=exclude_unset)
        if dataclasses.is_dataclass(value):
            return {name: plain(getattr(value, name), exclude_unset) for name in field_names(value.__class__)}
    raise TypeError(f"a value of type {type(value).__name__} cannot be written as JSON")


@functools.lru_cache(1024)
def field_names(dataclass: Any) -> tuple[str, ...]:
    return tuple(field.name for field in dataclasses.fields(dataclass))
