"""Finds a result that would be read as another value."""

import inspect
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from ._decode import decode
from ._encode import encode_json
from ._log import log
from ._round_trip import Changed, Comparison
from ._shape import Shape

_PLAIN: frozenset[type] = frozenset((str, int, float, bool, type(None)))


class OutputCheck:
    def __init__(self, task: str, annotation: Callable[[], Any]) -> None:
        self._task = task
        self._annotation = annotation
        self._skipped: set[type] = set(_PLAIN)
        self._shapes: dict[type, Shape] = {}
        """By the class of the results that may change."""
        self._has_warned = False

    def passing(self, output: Any) -> Any:
        """Warns once of a change. The work is done, so this must never fail the job."""
        if type(output) in self._skipped or self._has_warned:
            return output
        if inspect.isawaitable(output):
            return self._awaiting(output)
        if (change := self.find_change(output)) and not self._has_warned:
            self._has_warned = True
            log.warning("the task %r: %s", self._task, change)
        return output

    def find_change(self, output: Any) -> Changed | None:
        with suppress(Exception):
            try:
                if type(output) not in self._skipped:
                    self._check(output)
            except Changed as change:
                return change
        return None

    async def _awaiting(self, output: Awaitable[Any]) -> Any:
        return self.passing(await output)

    def _check(self, output: Any) -> None:
        kind = type(output)
        if not (shape := self._shapes.get(kind)):
            # Also if the annotation cannot be resolved.
            self._skipped.add(kind)
            shape = Shape([(self._annotation(), {})])
            if _may_change(shape, set()) or _may_change(Shape([(kind, {})]), set()):
                self._shapes[kind] = shape
                self._skipped.discard(kind)
            # A container may hold more than its type says, so the first one is checked.
            elif kind not in (dict, list, tuple):
                return
        arrived = decode(self._annotation(), json.loads(encode_json(output)), "")
        Comparison(output, arrived, shape, "result", is_strict=True)


def _may_change(shape: Shape, seen: set[str]) -> bool:
    """Whether the type has a secret, or a union whose members may have the same JSON."""
    kinds = {kind for kind, _ in shape.members} - {type(None)}
    if kinds <= _PLAIN or (name := repr(shape.members)) in seen:
        return False
    seen.add(name)
    if len(kinds) > 1 or any(hasattr(kind, "get_secret_value") for kind in kinds):
        return True
    return any(_may_change(part, seen) for part in (shape.keys, shape.items, *shape.fields.values()))
