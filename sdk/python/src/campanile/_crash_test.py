"""Crashes a durable function at each of its steps, on a journal in memory, and compares it with a clean run."""

import json
from collections.abc import Callable, Collection, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import zip_longest
from typing import Any, NoReturn

from ._completion import describe
from ._encode import encode_json
from ._fake_job import FakeJob
from ._function import StepStore
from ._job import Parked, PermanentError, WaitTimedOut
from ._journal import OtherCode, Send, StepMisuse

BEFORE = "before the body of step {!r}"
BETWEEN = "between the body of step {!r} and its commit"
AFTER = "after the commit of step {!r}"
HANDLED = "after the failure of step {!r} is stored"
END = "after the function's end"
Point = tuple[str, str]
"""One of the above, and the step."""

_KINDS = {"sleep": "sleep", "signal": "wait", "task": "call"}
_UNSTABLE = "Read the clock, random values and changing data inside a step"


@dataclass
class CrashTest:
    attempt: Callable[[FakeJob, StepStore], Any]
    reset: Callable[[], object]
    effects: Callable[[], object]
    answers: Mapping[str, Mapping[str, Any]]
    """The arguments `signals` and `calls`."""
    callable_tasks: Collection[str] | None
    scheduled_at: datetime = field(default_factory=lambda: datetime.now(UTC))

    def run(self) -> Any:
        clean = self._test_path(None)
        for name, row in clean.rows.items():
            if row["kind"] != "sleep":
                self._test_path(name)
        if clean.error:
            raise clean.error
        return clean.result

    def _test_path(self, failing: str | None) -> _Trial:
        clean = _Trial(self, failing)
        clean.run()
        if clean.error and (
            isinstance(clean.error, StepMisuse | OtherCode) or not isinstance(clean.error, PermanentError)
        ):
            clean.report(f"the function fails with {describe(clean.error)}")
        # Only these repeat a body. They come last, so that a body is not blamed for the code around it.
        for point in sorted(clean.points, key=lambda point: point[0] == BETWEEN):
            trial = _Trial(self, failing, point, clean)
            trial.run()
            trial.compare(clean, point)
        return clean


class _Trial:
    """One run, and its journal, which has each body announced, and ends each sleep, wait and call at once."""

    def __init__(
        self, test: CrashTest, failing: str | None, crash: Point | None = None, clean: _Trial | None = None
    ) -> None:
        self._test = test
        self._failing = failing
        self._crash = crash
        self._clean_rows: dict[str, Any] = clean.rows if clean else {}
        self._is_down = False
        self._first_outputs: dict[str, Any] = {}
        self._taken: dict[str, list[str]] = {}
        """The waits that have used each queue's answers."""
        self._traps: list[str] = []
        self.rows: dict[str, Any] = {}
        self.keys: dict[tuple[str, str], None] = {}
        self.points: dict[Point, None] = {}
        self.result: Any = None
        self.error: BaseException | None = None

    def run(self) -> None:
        self._test.reset()
        for number in (1, 2):
            job = FakeJob(attempt=number, scheduled_at=self._test.scheduled_at)
            job._attempt.run["journal"] = {"seed": "test", "rows": len(self.rows), "attempts_left": 1, "announce": True}
            self._is_down = False
            try:
                self.result, self.error = self._test.attempt(job, self), None
            except (Exception, Parked) as error:
                self.result, self.error = None, error
            if self._survives(END, ""):
                break
        if self._traps:
            self.report(self._traps[0])
        self.effects = deepcopy(self._test.effects())

    def compare(self, clean: _Trial, point: Point) -> None:
        expected = dict(clean.keys.keys())
        for name, key in self.keys:
            if expected.get(name, key) != key and (point[0] != BETWEEN or self.effects == clean.effects):
                self.report(f"step {name!r} has another input, and so another key. {_UNSTABLE}")
        if self.error and self.outcome != clean.outcome:
            self.report(f"the function ends with {self.outcome}, instead of {clean.outcome}")
        if self.effects != clean.effects:
            cause = f"step {point[1]!r} ignores its key" if point[0] == BETWEEN else "there is an effect outside a step"
            self.report(f"{cause}: the effects are {self.effects!r}, instead of {clean.effects!r}")
        for found, wanted in zip_longest(dict(self.keys.keys()), expected):
            if found != wanted:
                self.report(f"the steps have {found!r} instead of {wanted!r}. {_UNSTABLE}")
        if self.outcome != clean.outcome:
            self.report(f"the function ends with {self.outcome}, instead of {clean.outcome}. {_UNSTABLE}")

    @property
    def outcome(self) -> str:
        if self.error:
            return describe(self.error)
        return json.dumps(json.loads(encode_json(self.result)), sort_keys=True)

    def report(self, difference: str) -> NoReturn:
        path = f"when step {self._failing!r} fails, " if self._failing else ""
        crash = f"with a crash {self._crash[0].format(self._crash[1])}" if self._crash else "without a crash"
        raise AssertionError(f"{path}{crash}, {difference}") from self.error

    def is_draining(self) -> bool:
        return False

    def warn(self, step: str, trap: str) -> None:
        self._traps.append(f"step {step!r}: {trap}")

    async def send_async(self, request: Send) -> Any:
        return self.send(request)

    def send(self, request: Send) -> Any:
        items = json.loads(request.item).get("steps")
        rows = [self._store(item) for item in items if not self._is_down] if items else list(self.rows.values())
        if self._is_down:
            return {"status": 409, "code": "lease_lost", "steps": []}
        return {"status": 200, "steps": deepcopy(rows), "attempts_left": 1, "announce": True}

    def _survives(self, place: str, step: str) -> bool:
        """Crashes the first time that the run is at the chosen point."""
        if not self._is_down and (place, step) not in self.points:
            self.points[place, step] = None
            self._is_down = (place, step) == self._crash
        return not self._is_down

    def _store(self, item: Any) -> Any:
        name = item["step"]
        self.keys[name, item["key"]] = None
        kind = next((kind for member, kind in _KINDS.items() if member in item), "run")
        row = {"step": name, "key": item["key"], "kind": kind, "state": "failed"}
        if "error" in item:
            if name not in self.rows and not self._survives(BETWEEN, name):
                return None
            row = {**self.rows.get(name, row), "why": item["error"], "handled": True}
        elif name == self._failing:
            row.update(why="the crash test has failed it", handled=kind == "run")
        elif "doubt" in item:
            self._survives(BEFORE, name)
            return row
        elif (output := self._output(name, kind, item)) is WaitTimedOut:
            row.update(why="no signal came before its timeout", timed_out=True)
        else:
            row.update(state="succeeded", output=output)
            if kind == "run" and not self._survives(BETWEEN, name):
                return None
        self.rows[name] = row
        self._survives(HANDLED if "error" in item else AFTER, name)
        return row

    def _output(self, name: str, kind: str, item: Any) -> Any:
        if kind in ("run", "sleep"):
            output = item.get("output")
            clean = self._clean_rows.get(name, item).get("output")
            # A body may read the clock. If its first result already differs, the code goes on as in the clean run.
            return output if self._first_outputs.setdefault(name, output) == clean else clean
        if kind == "call" and self._test.callable_tasks is not None and item["task"] not in self._test.callable_tasks:
            raise StepMisuse(f"the task {item['task']!r} is not in the function's `calls`")
        answer = self._answer(name, kind, item.get("signal", {}).get("name"))
        return answer if answer is WaitTimedOut else json.loads(encode_json(answer))

    def _answer(self, name: str, kind: str, queue: str | None) -> Any:
        argument = "signals" if kind == "wait" else "calls"
        answers = self._test.answers[argument]
        if queue is None:
            if name not in answers:
                raise StepMisuse(f"crash_test needs its output: {argument}={{{name!r}: …}}")
            return answers[name]
        waits = self._taken.setdefault(queue, [])
        if name not in waits:
            waits.append(name)
        messages = answers.get(queue)
        if not isinstance(messages, list) or len(messages) <= waits.index(name):
            raise StepMisuse(f"crash_test needs a list with an output for each wait: signals={{{queue!r}: […]}}")
        return messages[waits.index(name)]
