"""Which types an annotation allows at each place in a value."""

import functools
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin

from ._decode import field_types, is_typeddict

type Bound = tuple[Any, Mapping[Any, Bound]]
"""An annotation, and what its type variables stand for."""


class Shape:
    """The members of a union, or one type. The items of `list[A] | list[B]` have the shape of `A | B`."""

    def __init__(self, annotations: Iterable[Bound]) -> None:
        self.members: list[tuple[type, Any]] = []
        """The class of each member's values, and its annotation."""
        self._records: list[tuple[Any, Mapping[Any, Bound]]] = []
        self._keys: list[Bound] = []
        self._items: list[Bound] = []
        for annotation in annotations:
            self._add(*annotation)

    @functools.cached_property
    def keys(self) -> Shape:
        return Shape(self._keys)

    @functools.cached_property
    def items(self) -> Shape:
        return Shape(self._items)

    @functools.cached_property
    def fields(self) -> dict[object, Shape]:
        """By name or, in a tuple, by position. All other parts of the value are `items`."""
        found: dict[object, list[Bound]] = {}
        for record, variables in self._records:
            # A member may name a class that only the type checker knows.
            with suppress(NameError):
                for name, kind in _fields(record):
                    found.setdefault(name, [*self._items]).append((kind, variables))
        return {name: Shape(kinds) for name, kinds in found.items()}

    def _add(self, kind: Any, variables: Mapping[Any, Bound]) -> None:
        origin = get_origin(kind) or kind
        arguments = [(argument, variables) for argument in get_args(kind)]
        if isinstance(kind, TypeVar):
            self._add(*variables.get(kind, (Any, {})))
        elif origin is Annotated:
            self._add(*arguments[0])
        elif origin is Union:
            for argument in arguments:
                self._add(*argument)
        elif origin is Literal:
            self.members += [(type(choice), kind) for choice in get_args(kind)]
        elif not isinstance(origin, type):
            if inner := getattr(origin, "__supertype__", None) or getattr(origin, "__value__", None):
                self._add(inner, dict(zip(getattr(origin, "__type_params__", ()), arguments, strict=False)))
        elif origin not in (Any, object) and not getattr(origin, "_is_protocol", False):
            self._add_class(origin, kind, arguments)

    def _add_class(self, origin: type, kind: Any, arguments: list[Bound]) -> None:
        self.members.append((dict if is_typeddict(origin) else origin, kind))
        if is_typeddict(origin) or any(
            hasattr(origin, name) for name in ("__dataclass_fields__", "_fields", "model_fields")
        ):
            self._records.append((origin, dict(zip(getattr(origin, "__parameters__", ()), arguments, strict=False))))
        elif issubclass(origin, Mapping):
            self._keys += arguments[:1]
            self._items += arguments[1:]
        elif origin is tuple and arguments and arguments[-1][0] is not ...:
            self._records.append((kind, arguments[0][1]))
        else:
            self._items += arguments[:1]


def _fields(record: Any) -> Iterable[tuple[object, Any]]:
    if get_origin(record) is tuple:
        return enumerate(get_args(record))
    if hasattr(record, "model_fields"):
        return [(name, field.annotation) for name, field in record.model_fields.items()]
    return enumerate(field_types(record).values()) if hasattr(record, "_fields") else field_types(record).items()
