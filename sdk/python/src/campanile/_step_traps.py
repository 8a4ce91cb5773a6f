"""Finds mistakes in a step that no rule of the journal can refuse, because released programs may rely on them."""

import dataclasses
import functools
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from types import FunctionType
from typing import Any

from ._task import read_signature

SCALARS = frozenset((str, int, float, bool, type(None)))
CHANGED_INPUT = "its body has changed an argument, and that change is gone after the next wait. Return the new value"


def find_trap(body: functools.partial[Any]) -> str | None:
    if parameter := _filled_parameter(body):
        return (
            f"the step's key goes into the optional parameter {parameter!r} of its body. "
            "Pass that value as an argument, and add a parameter `key` after it"
        )
    if any(type(argument) not in SCALARS and _has_set_in_model(argument, False) for argument in body.args):
        return "a model in its input has a set, so another process gives the step another key. Pass the model's id"
    return None


def _filled_parameter(body: functools.partial[Any]) -> str | None:
    """Returns the name of the parameter that gets the key, if it seems to be meant for something else."""
    # Most bodies are plain functions without defaults, and reading a signature is slow.
    if type(body.func) is FunctionType and not body.func.__defaults__ and not hasattr(body.func, "__wrapped__"):
        return None
    with suppress(TypeError, ValueError, StopIteration):
        first = next(iter(read_signature(body).parameters.values()))
        if first.default is not first.empty and "key" not in first.name.lower():
            return first.name
    return None


def _has_set_in_model(value: Any, is_in_model: bool) -> bool:
    """Pydantic writes a set in the order of its hashes, which differ between processes."""
    members: Iterable[Any] = ()
    if isinstance(value, AbstractSet):
        return is_in_model and len(value) > 1 and not all(isinstance(member, int) for member in value)
    if hasattr(type(value), "model_fields"):
        members = vars(value).values()
        is_in_model = True
    elif isinstance(value, Mapping):
        members = value.values()
    elif isinstance(value, list | tuple):
        members = value
    elif dataclasses.is_dataclass(value):
        members = (getattr(value, field.name) for field in dataclasses.fields(value))
    return any(type(member) not in SCALARS and _has_set_in_model(member, is_in_model) for member in members)
