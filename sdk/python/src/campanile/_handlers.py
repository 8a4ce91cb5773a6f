"""A worker's handlers, and which of them gets a run. An undo must never reach a handler that does a step's work."""

import hashlib
from collections.abc import Callable
from typing import Any, NamedTuple

from ._job import Job
from ._log import log
from ._middleware import Middleware
from .types import ClaimedRun

type Handler = Callable[[Job], Any]


class Key(NamedTuple):
    kind: str
    """`task`, `step`, `undo` or `default`."""
    name: str = ""
    workflow: str = ""
    """Empty for the step of any workflow."""

    def __str__(self) -> str:
        if self.kind == "default":
            return "all other runs"
        what = "undo of the step" if self.kind == "undo" else self.kind
        return f"the {what} {self.name!r}" + (f" of the workflow {self.workflow!r}" if self.workflow else "")


_DEFAULT = Key("default")


class Handlers:
    def __init__(self) -> None:
        self._handlers: dict[Key, Handler] = {}
        self._fingerprint: tuple[object, str] = (None, "")
        """The dictionary that was hashed last, and its hash."""
        self.durable: frozenset[Key] = frozenset()
        self.gets_journals = True
        """The last claim had `durable`. The first durable handler may be added while a claim waits."""
        self._warned: set[Key] = set()
        self.middleware: list[Middleware[Job]] = []
        self.app: str | None = None

    def __bool__(self) -> bool:
        return bool(self._handlers)

    def add(self, handler: Handler, *keys: Key, is_durable: bool = False) -> None:
        for key in keys:
            if key in self._handlers:
                raise ValueError(f"the handler of {key} is registered twice")
        if is_durable:
            self.durable = self.durable.union(keys)
        # A running worker reads the dictionary on another thread.
        self._handlers = {**self._handlers, **dict.fromkeys(keys, handler)}

    def is_of_other_app(self, run: ClaimedRun) -> bool:
        return self.app is not None and run.get("app") not in (None, self.app)

    def find(self, run: ClaimedRun) -> Handler | None:
        if self.is_of_other_app(run):
            return None
        for key in keys_of(run):
            if key in self._handlers:
                break
        else:
            key = _DEFAULT
        if self.durable and key in self.durable:
            return self._handlers.get(key) if self.gets_journals else None
        # A plain handler would do the steps again, under other keys.
        return None if run.get("journal") else self._handlers.get(key)

    def check_step(self, run: ClaimedRun) -> None:
        """Warns once if a step that triggers one task goes to the handler of another, which has the step's name."""
        key = next((key for key in keys_of(run) if key in self._handlers), _DEFAULT)
        workflow = run.get("workflow")
        if workflow and run["task"] != workflow["task"] and key == Key("step", key.name) and key not in self._warned:
            self._warned.add(key)
            log.warning(
                "the handler of the task %r gets a job of the task %r, only because the step of the workflow %r has "
                "its name. Register it with worker.step() if that is meant, and else with steps=False",
                key.name,
                run["task"],
                workflow["task"],
            )

    def fingerprint(self) -> str | None:
        """The same for workers that handle the same runs, and None for one that handles all."""
        if _DEFAULT in (handlers := self._handlers) and not self.app and not self.durable:
            return None
        if self._fingerprint[0] is not handlers:
            names = repr(sorted(map(tuple, handlers))) + (self.app or "")
            if self.durable:
                names += repr(sorted(map(tuple, self.durable)))
            self._fingerprint = handlers, hashlib.sha256(names.encode()).hexdigest()[:16]
        return self._fingerprint[1]

    def claim_fields(self) -> dict[str, object]:
        fields: dict[str, object] = {}
        if fingerprint := self.fingerprint():
            fields["handlers"] = fingerprint
        if self.durable:
            fields["durable"] = True
        return fields


def keys_of(run: ClaimedRun) -> list[Key]:
    """The handlers that may get a run, the best first."""
    task = Key("task", run["task"])
    workflow = run.get("workflow")
    if not workflow:
        return [task]
    kind = "undo" if workflow.get("undo") else "step"
    exact = Key(kind, workflow["step"], workflow["task"])
    by_name = Key(kind, workflow["step"])
    if run["task"] != workflow["task"]:
        return [exact, task, by_name]
    # The run of a `target` step belongs to the workflow's task, whose handler does the steps that have no other.
    return [exact, by_name] if kind == "undo" else [exact, by_name, task]
