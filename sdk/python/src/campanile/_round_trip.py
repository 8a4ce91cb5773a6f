"""Compares a payload with what its function would get. It must never put a value, which may be secret, in a message.

The two may differ by a conversion, such as a dictionary for a dataclass, or by what a validator makes of that.
"""

import functools
import json
import math
import re
from collections import deque
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from numbers import Number
from pathlib import PurePath
from typing import Any
from uuid import UUID

from ._decode import decode
from ._encode import encode_json, field_names, plain
from ._log import log
from ._shape import Shape

_SCALARS = frozenset((str, int, float, bool, type(None), date, datetime, Decimal, UUID))
_JSON = (str, int, float, bool, list, dict)
_SEQUENCES = (list, tuple, deque)
_COLLECTIONS = (list, tuple, deque, AbstractSet, Mapping)
_MASK = "*" * 10
_MISSING = object()
_REPEATED_READS = 16
"""A random value may come up twice."""


class Changed(TypeError):
    """A value would arrive as another."""


class RoundTrip:
    def __init__(self, task: str, annotation: Any) -> None:
        self._task = task
        self._annotation = annotation
        self._shape = Shape([(annotation, {})])
        self._warned: set[str] = set()

    def check(self, sent: Any, encoded: Any, arrived: Any) -> None:
        """Raises `TypeError` for a value that becomes another, and warns once of a change that may be meant."""
        try:
            found = Comparison(sent, arrived, self._shape)
            if found.unequal and (paths := self._converted_again(found.unequal, encoded, arrived)):
                raise Changed(
                    f"{min(paths)} would arrive as another value, because each trip through JSON converts it again. "
                    "Make its validator or __post_init__ keep a converted value, and read it as it is written"
                )
        except Changed as error:
            raise TypeError(f"the task {self._task!r}: {error}") from None
        for path in found.unequal:
            self._warn(f"{path} arrives as another value, which its class sets")
        for message in found.warnings:
            self._warn(message)

    def _converted_again(self, paths: set[str], encoded: Any, arrived: Any) -> set[str]:
        """Leaves out a normalised value, which a second trip keeps, and a stamp, which differs at each read."""

        def unequal(value: Any) -> set[str]:
            return Comparison(
                arrived, decode(self._annotation, json.loads(encode_json(value)), ""), self._shape
            ).unequal

        with suppress(TypeError, ValueError):
            paths = paths & unequal(arrived)
        for _ in range(_REPEATED_READS):
            paths = paths and paths - unequal(encoded)
        return paths

    def _warn(self, message: str) -> None:
        if (for_any_item := re.sub(r"\[.*\]", "", message)) not in self._warned:
            self._warned.add(for_any_item)
            log.warning("the task %r: %s", self._task, message)


class Comparison:
    """Raises `Changed`, or lists the lesser differences. If strict, no member of a union may become another."""

    def __init__(self, sent: Any, arrived: Any, shape: Shape, path: str = "payload", is_strict: bool = False) -> None:
        self.warnings: list[str] = []
        self.unequal: set[str] = set()
        """The paths of the values that change although their class has already built them."""
        self._is_strict = is_strict
        self._is_built = False
        self._compare(sent, arrived, shape, path)

    def _compare(self, sent: Any, arrived: Any, shape: Shape, path: str) -> None:
        kind: type = type(sent)
        if isinstance(sent, float) and arrived is None and not math.isfinite(sent):
            raise Changed(f"{path} is not a finite number, which JSON cannot hold, and would arrive as None")
        if kind is not type(arrived) and len(shape.members) > 1 and _changes_member(sent, arrived, shape):
            message = (
                f"{path} is a {kind.__name__}, but would arrive as a {type(arrived).__name__}: their JSON is alike"
            )
            if self._is_strict or not _is_conversion(sent, arrived):
                raise Changed(f"{message}. Use classes with a field that tells them apart, such as kind: Literal[…]")
            self.warnings.append(message)
        if _declared(kind) is not None or (isinstance(sent, Mapping) and _declared(arrived.__class__) is not None):
            outer = self._is_built
            self._is_built = isinstance(sent, type(arrived)) or isinstance(arrived, kind)
            self._compare_classes(sent, arrived, path)
            self._compare_fields(sent, arrived, shape, path)
            self._is_built = outer
        elif hasattr(sent, "get_secret_value"):
            if _is_masked(sent, arrived):
                raise Changed(
                    f"{path} is a secret, and would arrive masked. Pass a reference to it. To store it in the cluster "
                    "as plain text, make the field a str, or give it a serializer"
                )
        elif _is_root(arrived):
            outer = self._is_built
            self._is_built = False
            self._compare(sent, arrived.root, shape.fields.get("root", shape), path)
            self._is_built = outer
        else:
            if self._is_built and _is_unequal(sent, arrived):
                self.unequal.add(path)
            if kind not in _SCALARS:
                self._compare_items(sent, arrived, shape, path)

    def _compare_items(self, sent: Any, arrived: Any, shape: Shape, path: str) -> None:
        if isinstance(sent, Mapping) and isinstance(arrived, Mapping):
            if len(arrived) < len(sent) and len(set(map(_as_key, sent))) < len(sent):
                raise Changed(f"two keys of {path} are the same in JSON, so a value would be lost")
            keys = [key for key in sent if type(key) is not str or (self._is_built and key not in arrived)]
            for key, other in _pair_by_json(keys, arrived, _as_key):
                self._compare(key, other, shape.keys, f"a key of {path}")
        for place, item, other in _pair_items(sent, arrived):
            if type(item) is not type(other) or type(item) not in _SCALARS or item != other:
                self._compare(item, other, shape.fields.get(place) or shape.items, f"{path}[{place!r}]")

    def _compare_classes(self, sent: Any, arrived: Any, path: str) -> None:
        if not isinstance(arrived, type(sent)) and _is_root(sent) == _is_root(arrived):
            written = _declared(sent.__class__)
            read = _declared(arrived.__class__)
            # A field that is lost gets a warning of its own.
            if written is not None and read is not None and set(written) <= set(read):
                self.warnings.append(f"{path} is a {type(sent).__name__}, but arrives as a {type(arrived).__name__}")
        if self._is_built and (private := getattr(sent, "__pydantic_private__", None)):
            for name, value in private.items():
                if _differs(value, getattr(arrived, name, _MISSING)):
                    self.warnings.append(f"{path}.{name} does not reach the function, because it is private")

    def _compare_fields(self, sent: Any, arrived: Any, shape: Shape, path: str) -> None:
        written = _declared(sent.__class__)
        read = _declared(arrived.__class__)
        if written is not None and written is read and not _pydantic_fields(sent.__class__):
            for name in written:
                value = getattr(sent, name)
                other = getattr(arrived, name)
                if type(value) is not type(other) or type(value) not in _SCALARS or value != other:
                    self._compare(value, other, shape.fields.get(name) or shape.items, f"{path}.{name}")
        elif _is_root(sent) or _is_root(arrived):
            value, other = (one.root if _is_root(one) else one for one in (sent, arrived))
            self._compare(value, other, shape.fields.get("root", shape), path)
        elif read is not None or isinstance(arrived, Mapping):
            self._compare_aliased(sent, arrived, shape, path)

    def _compare_aliased(self, sent: Any, arrived: Any, shape: Shape, path: str) -> None:
        values = _values(sent)
        others = _values(arrived)
        keys = _written_keys(sent.__class__)
        readers = _readers(arrived.__class__)
        for name, value in values.items():
            key = keys.get(name, name)
            target = name if key in readers.get(name, ()) else _target(name, key, sent, arrived)
            other = others.get(target, _MISSING)
            if key is None or other is _MISSING:
                # A dictionary may have fields that only newer code reads.
                is_dropped = key is None or not (isinstance(sent, Mapping) or isinstance(arrived, Mapping))
                if is_dropped and _differs(value, other):
                    why = "it is excluded" if key is None else f"{type(arrived).__name__} has no such field"
                    self.warnings.append(f"{path}.{name} does not reach the function, because {why}")
            elif target in readers and key not in readers[target]:
                is_given_twice = isinstance(sent, Mapping) and not readers[target].isdisjoint(sent)
                if not is_given_twice and _differs(value, other):
                    raise Changed(
                        f"{path}.{name} would be lost: it is written as {key!r}, but {type(arrived).__name__} reads "
                        "it under another name. Use the same alias in both directions"
                    )
            elif type(value) is not type(other) or type(value) not in _SCALARS or value != other:
                self._compare(value, other, shape.fields.get(target) or shape.items, f"{path}.{name}")


def _is_conversion(sent: Any, arrived: Any) -> bool:
    if type(arrived) is str:
        return isinstance(sent, date | UUID | PurePath | Decimal)
    return type(sent) is tuple and type(arrived) is list


def _is_unequal(sent: Any, arrived: Any) -> bool:
    """It ignores a collection's items, and a conversion to another type."""
    if isinstance(sent, _COLLECTIONS):
        return type(sent) is type(arrived) and len(sent) != len(arrived)
    is_alike = type(sent) is type(arrived) or (isinstance(sent, Number) and isinstance(arrived, Number))
    return (is_alike or arrived is None) and _differs(sent, arrived) and _as_json(sent) != _as_json(arrived)


def _changes_member(sent: Any, arrived: Any, shape: Shape) -> bool:
    own = _member(sent, shape)
    if own is None or _member(arrived, shape) in (None, own):
        return False
    # An `int` is as good as its `float`, and an enum's member as its value.
    is_scalar = all(isinstance(one, str | int | float) for one in (sent, arrived))
    if is_scalar and sent == arrived and not (isinstance(sent, Enum) and isinstance(arrived, Enum)):
        return False
    if type(sent) not in _JSON:
        return True
    # JSON that does not fit the member of its own class is meant for another one.
    for kind, annotation in shape.members:
        if kind is own:
            with suppress(TypeError, ValueError):
                decode(annotation, plain(sent), "")
                return True
    return False


def _member(value: Any, shape: Shape) -> type | None:
    """Returns the most specific member that the value is an instance of."""
    found = None
    for kind, _ in shape.members:
        if isinstance(value, kind) and (found is None or issubclass(kind, found)):
            found = kind
    return found


def _is_masked(secret: Any, arrived: Any) -> bool:
    """A serializer may reveal or encrypt a secret on purpose."""
    value = arrived.get_secret_value() if hasattr(arrived, "get_secret_value") else arrived
    return _differs(secret.get_secret_value(), value) and (_MASK in str(value) or "" != str(secret) == str(value))


def _differs(value: Any, other: Any) -> bool:
    try:
        if value == other:
            return False
        return type(value) is type(other) or encode_json(value) != encode_json(other)
    except TypeError, ValueError:
        return True


def _pair_items(sent: Any, arrived: Any) -> Iterable[tuple[Any, Any, Any]]:
    """Returns the key or position of each item, the item, and what has become of it."""
    pairs: Iterable[tuple[Any, Any]] = ()
    if isinstance(sent, Mapping) and isinstance(arrived, Mapping):
        if sent.keys() <= arrived.keys():
            return [(key, item, arrived[key]) for key, item in sent.items()]
        return [(key, sent[key], arrived[other]) for key, other in _pair_by_json(list(sent), arrived, _as_key)]
    if isinstance(sent, _SEQUENCES) and isinstance(arrived, _SEQUENCES):
        # A validator may have removed or sorted items.
        is_same = list(map(type, sent)) == list(map(type, arrived))
        pairs = zip(sent, arrived, strict=True) if is_same else _pair_by_json(list(sent), arrived, _as_json)
    elif all(isinstance(one, (AbstractSet, *_SEQUENCES)) for one in (sent, arrived)):
        pairs = _pair_by_json(list(sent), arrived, _as_json)
    return [(index, *pair) for index, pair in enumerate(pairs)]


def _pair_by_json(items: list[Any], arrived: Iterable[Any], encode: Any) -> Iterable[tuple[Any, Any]]:
    """An item whose JSON has not arrived is paired by its position, if the numbers are equal."""
    others = list(arrived) if items else []
    forms = list(map(encode, others))
    by_form = dict(zip(forms, others, strict=True))
    for index, item in enumerate(items):
        form = encode(item)
        if len(items) == len(others) and (form == forms[index] or form not in by_form):
            yield item, others[index]
        elif form in by_form:
            yield item, by_form[form]


def _as_json(value: Any) -> bytes:
    try:
        return encode_json(value)
    except TypeError, ValueError:
        # Only its model can write it.
        return encode_json(str(value))


def _as_key(key: Any) -> bytes:
    return _as_json(key).strip(b'"')


def _is_root(value: Any) -> bool:
    return getattr(value, "__pydantic_root_model__", False)


def _values(record: Any) -> Mapping[Any, Any]:
    if (names := _declared(record.__class__)) is None:
        return dict(record)
    values = {name: value for name in names if (value := getattr(record, name, _MISSING)) is not _MISSING}
    return {**(getattr(record, "__pydantic_extra__", None) or {}), **values}


def _target(name: Any, key: Any, sent: Any, arrived: Any) -> Any:
    """Returns the name under which a field should arrive."""
    if type(sent) is type(arrived):
        return name
    fields = _declared(arrived.__class__)
    if fields is None:
        return key
    if not isinstance(sent, type(arrived)):
        readers = _readers(arrived.__class__)
        keys = _written_keys(arrived.__class__)
        reading = [field for field in fields if key in readers.get(field, ())]
        for field in reading or [field for field in fields if key is not None and keys.get(field) == key]:
            return field
    return name


@functools.lru_cache(1024)
def _declared(kind: Any) -> tuple[str, ...] | None:
    """Returns the fields of a model or a dataclass."""
    if hasattr(kind, "model_fields"):
        return tuple(kind.model_fields)
    return field_names(kind) if hasattr(kind, "__dataclass_fields__") else None


@functools.lru_cache(1024)
def _pydantic_fields(kind: Any) -> Mapping[str, Any]:
    return getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})


@functools.lru_cache(1024)
def _written_keys(kind: Any) -> dict[str, str | None]:
    """Returns the key of each field of a model in JSON, or None if it is excluded."""
    fields = getattr(kind, "model_fields", {})
    return {name: None if field.exclude else field.serialization_alias or name for name, field in fields.items()}


@functools.lru_cache(1024)
def _readers(kind: Any) -> dict[str, set[str]]:
    """Returns the keys in JSON that each field is read from."""
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    readers = {name: {name} for name in _declared(kind) or ()}
    for name, field in _pydantic_fields(kind).items():
        if (alias := field.validation_alias) and config.get("validate_by_alias", True):
            paths = [getattr(choice, "path", [choice]) for choice in getattr(alias, "choices", [alias])]
            readers[name] = {path[0] for path in paths if len(path) == 1}
            if config.get("populate_by_name") or config.get("validate_by_name"):
                readers[name].add(name)
    return readers
