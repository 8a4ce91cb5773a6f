"""Crashes a durable function at each of its steps, on a journal in memory, and compares it with a clean run."""

import json
import re
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import zip_longest
from typing import Any, NoReturn

from ._completion import describe
from ._encode import encode_json
from ._fake_job import FakeJob
from ._fake_journal import Answers, FakeJournal, failed_row
from ._job import Parked, PermanentError
from ._journal import OtherCode, Send, StepMisuse

BEFORE = "before the body of step {!r}"
BETWEEN = "between the body of step {!r} and its commit"
AFTER = "after the commit of step {!r}"
HANDLED = "after the failure of step {!r} is stored"
END = "after the function's end"
Point = tuple[str, str]
"""One of the above, and the step."""

CRASHED_STEPS = 24
"""How many steps of the clean run are crashed at most."""
FAILED_STEPS = 12
"""How many of its steps are failed at most. The path after a failure is crashed at each step if it has no more."""
CRASHED_AFTER_FAILURE = 4
"""How many steps of a longer path are crashed, from the failed one on."""

_UNSTABLE = "Read the clock, random values and changing data inside a step"


@dataclass
class CrashTest:
    attempt: Callable[[FakeJob, FakeJournal], Any]
    reset: Callable[[], object]
    effects: Callable[[], object]
    answers: Answers
    scheduled_at: datetime = field(default_factory=lambda: datetime.now(UTC))

    def run(self) -> Any:
        clean = self._test_path(None)
        for name in _sample([name for name, row in clean.rows.items() if row["kind"] != "sleep"], FAILED_STEPS):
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
        crashed = _crashed_steps(list(clean.rows), failing)
        points = [(place, step) for place, step in clean.points if step in crashed or step not in clean.rows]
        # Only these repeat a body. They come last, so that a body is not blamed for the code around it.
        for point in sorted(points, key=lambda point: point[0] == BETWEEN):
            trial = _Trial(self, failing, point, clean)
            trial.run()
            trial.compare(clean, point)
        return clean


def _crashed_steps(names: list[str], failing: str | None) -> list[str]:
    """Each crash runs the whole function, so crashing all steps of all paths would take cubic time."""
    if failing not in names or len(names) <= FAILED_STEPS:
        return _sample(names, CRASHED_STEPS)
    return _sample(names[names.index(failing) :], CRASHED_AFTER_FAILURE)


def _sample(names: list[str], count: int) -> list[str]:
    """Names that differ only in numbers come from one loop. The first of each kind is chosen before any other."""
    firsts: dict[str, str] = {}
    for name in names:
        firsts.setdefault(re.sub(r"\d+", "", name), name)
    chosen = set(_spread(list(firsts.values()), count))
    chosen.update(_spread([name for name in names if name not in chosen], count - len(chosen)))
    return [name for name in names if name in chosen]


def _spread(names: list[str], count: int) -> list[str]:
    """Returns at most this many, at equal distances, with the first and the last."""
    if len(names) <= count:
        return names
    if count == 1:
        return names[-1:]
    return [names[index * (len(names) - 1) // (count - 1)] for index in range(count)]


class _Trial(FakeJournal):
    """One run, and its journal."""

    announces = True

    def __init__(
        self, test: CrashTest, failing: str | None, crash: Point | None = None, clean: _Trial | None = None
    ) -> None:
        super().__init__(test.answers)
        self._test = test
        self._failing = failing
        self._crash = crash
        self._clean_rows: dict[str, Any] = clean.rows if clean else {}
        self._is_down = False
        self._first_outputs: dict[str, Any] = {}
        self._traps: list[str] = []
        self.keys: dict[tuple[str, str], None] = {}
        self.points: dict[Point, None] = {}
        self.result: Any = None
        self.error: BaseException | None = None

    def run(self) -> None:
        self._test.reset()
        for number in (1, 2):
            job = FakeJob(attempt=number, scheduled_at=self._test.scheduled_at)
            self._is_down = False
            try:
                self.result = self._test.attempt(job, self)
                self.error = None
            except (Exception, Parked) as error:
                self.result = None
                self.error = error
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

    def warn(self, step: str, trap: str) -> None:
        self._traps.append(f"step {step!r}: {trap}")

    def send(self, request: Send) -> Any:
        answer = super().send(request)
        return {"status": 409, "code": "lease_lost", "steps": []} if self._is_down else answer

    def _survives(self, place: str, step: str) -> bool:
        """Crashes the first time that the run is at the chosen point."""
        if not self._is_down and (place, step) not in self.points:
            self.points[place, step] = None
            self._is_down = (place, step) == self._crash
        return not self._is_down

    def _store(self, item: Any) -> Any:
        if self._is_down:
            return None
        name = item["step"]
        self.keys[name, item["key"]] = None
        if name == self._failing and "error" not in item:
            row = failed_row(item)
            row.update(why="the crash test has failed it", handled=row["kind"] == "run")
        else:
            row = self._row(item)
            if "doubt" in item:
                self._survives(BEFORE, name)
                return row
            if row["kind"] == "run" and name not in self.rows and not self._survives(BETWEEN, name):
                return None
        self.rows[name] = row
        self._survives(HANDLED if "error" in item else AFTER, name)
        return row

    def _output(self, name: str, kind: str, item: Any) -> Any:
        output = super()._output(name, kind, item)
        if kind != "run":
            return output
        clean = self._clean_rows.get(name, item).get("output")
        # A body may read the clock. If its first result already differs, the code goes on as in the clean run.
        return output if self._first_outputs.setdefault(name, output) == clean else clean
