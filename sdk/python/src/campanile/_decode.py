"""Builds the value that a type annotation describes from parsed JSON. It reverses `_encode`."""

import dataclasses
import functools
import json
from collections import abc, deque
from collections.abc import Callable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Annotated, Any, Literal, NotRequired, Required, TypeVar, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from ._encode import encode_json
from ._times import seconds

_COLLECTIONS: dict[Any, Callable[[Any], Any]] = {
    **{kind: kind for kind in (list, set, frozenset, deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
_PLAIN = (str, int, float, bool)


class Mismatch(ValueError):
    """The value does not have the type."""


def decode(kind: Any, value: Any, path: str) -> Any:
    """`path` names the value in errors. Fields that the type does not have are ignored."""
    return _ROOT.decode(kind, value, path)


@dataclasses.dataclass
class _Decoder:
    variables: dict[Any, Any]
    """The arguments of the generic class whose fields are being read."""

    def decode(self, kind: Any, value: Any, path: str) -> Any:
        if type(value) is kind and kind in _PLAIN:
            return value
        if isinstance(kind, TypeVar):
            return self.variables[kind](value, path) if kind in self.variables else value
        if kind is Any or kind is object:
            return value
        if type(kind) is type and _is_plain_dataclass(kind):
            return _ROOT._record(kind, value, path)
        origin = get_origin(kind) or kind
        arguments = get_args(kind)
        if origin is Annotated:
            return self.decode(arguments[0], value, path)
        if origin is Union:
            return self._union(arguments, value, path)
        if origin is Literal:
            encoded = encode_json(value)
            for choice in arguments:
                if encode_json(choice) == encoded:
                    return choice
            raise _mismatch(path, f"one of {', '.join(map(repr, arguments))}", value)
        if kind is None or kind is type(None):
            return _checked(value, type(None), path)
        if not isinstance(origin, type):
            # A `NewType`, or the alias of a `type` statement.
            if inner := getattr(origin, "__supertype__", None) or getattr(origin, "__value__", None):
                return self._within(getattr(origin, "__type_params__", ()), arguments).decode(inner, value, path)
            raise TypeError(f"{path} has the type {kind!r}, which cannot be read from JSON")
        if hasattr(origin, "model_validate_json"):
            return _construct(path, origin.model_validate_json, encode_json(value))
        if dataclasses.is_dataclass(origin) or is_typeddict(origin) or hasattr(origin, "_fields"):
            return self._within(getattr(origin, "__parameters__", ()), arguments)._record(origin, value, path)
        if origin is tuple or origin in _COLLECTIONS:
            return self._collection(origin, arguments, _checked(value, list, path), path)
        if origin in (dict, abc.Mapping, abc.MutableMapping):
            key_kind, item_kind = arguments or (Any, Any)
            return {
                self._key(key_kind, key, f"a key of {path}"): self.decode(item_kind, item, f"{path}[{key!r}]")
                for key, item in _checked(value, dict, path).items()
            }
        return _scalar(origin, value, path)

    def _within(self, parameters: tuple[Any, ...], arguments: tuple[Any, ...]) -> _Decoder:
        pairs = zip(parameters, arguments, strict=False)
        return _Decoder({parameter: functools.partial(self.decode, argument) for parameter, argument in pairs})

    def _union(self, kinds: tuple[Any, ...], value: Any, path: str) -> Any:
        """Prefers a member that keeps all of the value, so that a class does not win over one with more fields."""
        if value is None and type(None) in kinds:
            return None
        matches = []
        errors = []
        for kind in kinds:
            try:
                matches.append(self.decode(kind, value, path))
            except Mismatch as error:
                if kind is not type(None):
                    errors.append(str(error))
        if not matches:
            raise Mismatch(", or ".join(errors))
        if len(matches) == 1:
            return matches[0]
        matches.sort(key=lambda match: type(match) is not type(value) or isinstance(value, dict | list))
        return next((match for match in matches if json.loads(encode_json(match)) == value), matches[0])

    def _record(self, kind: Any, value: Any, path: str) -> Any:
        hints = field_types(kind)
        if hasattr(kind, "_fields"):
            # A named tuple is an array in JSON.
            value = dict(zip(kind._fields, _checked(value, list, path), strict=False))
        members = _checked(value, dict, path)
        fields = {
            name: self.decode(hints[name], item, f"{path}.{name}") for name, item in members.items() if name in hints
        }
        if is_typeddict(kind):
            if missing := _required_keys(kind) - fields.keys():
                raise Mismatch(f"{path} has no field {min(missing)!r}")
            return fields
        later = {name: fields.pop(name) for name in _fields_without_init(kind) if name in fields}
        record = _construct(path, kind, **fields)
        for name, item in later.items():
            object.__setattr__(record, name, item)
        return record

    def _collection(self, origin: Any, arguments: tuple[Any, ...], items: list[Any], path: str) -> Any:
        if origin is not tuple or not arguments or arguments[-1] is ...:
            arguments = (arguments[0] if arguments else Any,) * len(items)
        if len(arguments) != len(items):
            raise _mismatch(path, f"{len(arguments)} items", items)
        decoded = [self.decode(arguments[index], item, f"{path}[{index}]") for index, item in enumerate(items)]
        return _construct(path, _COLLECTIONS.get(origin, tuple), decoded)

    def _key(self, kind: Any, key: str, path: str) -> Any:
        try:
            return self.decode(kind, key, path)
        except Mismatch as error:
            # JSON writes a number as text if it is a key.
            try:
                return self.decode(kind, json.loads(key), path)
            except ValueError:
                raise error from None


_ROOT = _Decoder({})


def is_typeddict(kind: type) -> bool:
    """`typing.is_typeddict` does not know the `TypedDict` of `typing_extensions`, which applications use too."""
    return hasattr(kind, "__required_keys__")


@functools.cache
def _is_plain_dataclass(kind: Any) -> bool:
    return dataclasses.is_dataclass(kind) and not hasattr(kind, "model_validate_json")


@functools.cache
def _fields_without_init(kind: Any) -> list[str]:
    return (
        [field.name for field in dataclasses.fields(kind) if not field.init] if dataclasses.is_dataclass(kind) else []
    )


@functools.cache
def field_types(kind: Any) -> dict[str, Any]:
    # The class may name itself, and need not be a global.
    hints = get_type_hints(kind, localns={kind.__name__: kind})
    if dataclasses.is_dataclass(kind):
        return {field.name: hints[field.name] for field in dataclasses.fields(kind)}
    return {**dict.fromkeys(getattr(kind, "_fields", ()), Any), **hints}


@functools.cache
def _required_keys(kind: Any) -> set[str]:
    """`__required_keys__` is wrong if the annotations are strings."""
    hints = get_type_hints(kind, localns={kind.__name__: kind}, include_extras=True)
    marked: dict[str, Any] = {name: get_origin(hint) for name, hint in hints.items()}
    required = {name for name in kind.__required_keys__ if marked[name] is not NotRequired}
    return required | {name for name in hints if marked[name] is Required}


def _scalar(kind: type, value: Any, path: str) -> Any:
    if issubclass(kind, Enum):
        return _construct(path, kind, value)
    if kind is bool:
        return _checked(value, bool, path)
    if issubclass(kind, int | float | Decimal):
        # Other languages write 1.0 as 1, and a decimal as a number.
        accepted = (int,) if issubclass(kind, int) else (int, float) if issubclass(kind, float) else (int, float, str)
        if type(value) not in accepted:
            raise _mismatch(path, kind.__name__, value)
        return _construct(path, kind, str(value) if issubclass(kind, Decimal) else value)
    if not issubclass(kind, str | UUID | PurePath | date | time | timedelta):
        raise TypeError(f"{path} has the type {kind.__name__}, which cannot be read from JSON")
    if not isinstance(value, str):
        raise _mismatch(path, kind.__name__, value)
    if issubclass(kind, date | time):
        return _construct(path, kind.fromisoformat, value)
    return _construct(path, _timedelta if kind is timedelta else kind, value)


def _timedelta(text: str) -> timedelta:
    return timedelta(seconds=seconds(text.removeprefix("-"))) * (-1 if text.startswith("-") else 1)


def _construct(path: str, build: Callable[..., Any], /, *arguments: Any, **fields: Any) -> Any:
    try:
        return build(*arguments, **fields)
    except (TypeError, ValueError, ArithmeticError) as error:
        raise Mismatch(f"{path}: {error}") from None


def _checked(value: Any, kind: type, path: str) -> Any:
    if not isinstance(value, kind):
        raise _mismatch(path, {dict: "an object", list: "an array", type(None): "null"}.get(kind, kind.__name__), value)
    return value


def _mismatch(path: str, expected: str, value: Any) -> Mismatch:
    return Mismatch(f"{path} must be {expected}, got {encode_json(value).decode():.60}")
