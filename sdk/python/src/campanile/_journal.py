"""The rules of a durable function, for one claim. This module does no I/O: its generators yield what is to be done.

It must never start an operation after the function has begun to stop, or before the failures that the code has seen
are stored. The rules have their numbers from docs/reference/functions.md.
"""

import asyncio
import os
import re
import threading
import time
from collections.abc import Callable, Generator, Sequence
from typing import Any, NamedTuple, NoReturn, Protocol

from ._attempt import Attempt, run_item
from ._completion import describe, leaves, shorten
from ._encode import encode_json
from ._errors import CampanileError, is_refusal, is_rejected_body
from ._job import (
    Cancelled,
    Parked,
    PermanentError,
    Release,
    RetryLater,
    StepFailed,
    UnreadablePayload,
    WaitTimedOut,
    encode_value,
)
from ._step_input import REQUEST_BYTES, REQUEST_STEPS, CheckedStep, check_step, step_key
from ._step_traps import CHANGED_INPUT, SCALARS, find_trap
from ._steps import Step
from .types import StepView

RETRY_DELAY = 0.25
OVERLOADED_DELAY = 1.0
JOURNAL_STEPS = 10_000
_ANNOUNCEMENT = b'"doubt":"an attempt was lost, and may have sent it"'
_UNSTORED = "a step's result was not stored"
_FOR_GOOD = "the function cannot go on"
_TOO_MANY = f"a function may have at most {JOURNAL_STEPS} steps. Do the work in chunks, with a step or a call for each"
_TOO_LARGE = "a function's steps may have at most 16 MiB. Return references to large results, and not the results"


class Send(NamedTuple):
    """Sends one run's item of `POST …/steps`, and gets its answer."""

    item: bytes
    steps: int


class Invoke(NamedTuple):
    body: Callable[[str], Any]
    key: str


class Together(NamedTuple):
    """Does all of the parts, which raise nothing."""

    parts: list[Work[None]]


type Work[T] = Generator[Send | Invoke | Together | float, Any, T]
"""A number is a pause in seconds. The error of an action is raised at its `yield`."""


class Stopped(BaseException):
    """Unwinds the handler. The journal knows why, so catching it changes nothing."""


class StepError(Exception):
    """Fails the attempt."""


class StepMisuse(PermanentError):
    """Fails the run, and not the step."""


class OtherCode(UnreadablePayload):
    """The journal does not fit this worker's code. The run fails unless another worker can continue it."""


class Host(Protocol):
    """The worker, or a test."""

    def is_draining(self) -> bool: ...
    def warn(self, step: str, trap: str) -> None: ...


class StepNames:
    """The names in `changed`, in which `*` stands for any text."""

    def __init__(self, patterns: Sequence[str]) -> None:
        expressions = (".*".join(map(re.escape, pattern.split("*"))) for pattern in patterns)
        self._expression = re.compile("|".join(expressions))

    def __contains__(self, name: str) -> bool:
        return self._expression.fullmatch(name) is not None


class Journal:
    def __init__(self, attempt: Attempt, changed: StepNames, host: Host) -> None:
        # The function's code starts only after `load`.
        attempt.failure = "refused"
        if not (claimed := attempt.run.get("journal")):
            raise StepError(
                f"the handler is durable, but the task {attempt.run['task']!r} is not durable: sync the app"
            )
        self.stop: BaseException | None = None
        """How the attempt ends, whatever the handler does (rule 4)."""
        self._attempt = attempt
        self._changed = changed
        self._host = host
        self._seed = claimed["seed"]
        self._claimed_rows = claimed["rows"]
        self._stored_names: set[str] = set()
        self._message_rows = 0
        """The rows that are no step and no early signal. They also count against the limit."""
        self._announces = claimed.get("announce", False)
        self._is_full = self._is_cancelled = False
        self._rows: dict[str, StepView] = {}
        self._reached: set[str] = set()
        self._unreached: dict[str, StepView] = {}
        """The steps that have succeeded, are handled or are in doubt, and that the code has not reached."""
        self._required: dict[str, StepView] = {}
        """Those of them that `changed` does not exempt (rule 5)."""
        self._approvals: dict[str, StepView] = {}
        """Those of them again that are waits with a signal (rule 6)."""
        self._unreplayed: set[str] = set()
        """The steps of earlier claims, in any state, that the code has not reached."""
        self._raised: list[tuple[CheckedStep, bytes]] = []
        """The failures that the code has seen, and that are not stored as handled (rule 3)."""
        self._unstored: set[str] = set()
        """The bodies that have run, and whose outcomes the cluster has not confirmed (rule 7)."""
        self._lock = threading.RLock()
        self._current: str | None = None
        """Names the operation that has begun and not ended."""

    def load(self) -> Work[None]:
        after = 0 if self._claimed_rows else None
        while after is not None:
            after = (yield from self._request(b',"after":%d' % after, ())).get("next")
        self._message_rows = max(self._claimed_rows - len(self._stored_names), 0)
        self._unreached = {
            name: row for name, row in self._rows.items() if _is_final(row) or row.get("outcome_unknown")
        }
        self._required = {name: row for name, row in self._unreached.items() if name not in self._changed}
        self._approvals = {name: row for name, row in self._required.items() if _is_approval(row)}
        self._unreplayed = set(self._rows)
        self._attempt.is_replaying = bool(self._unreplayed)
        self._attempt.failure = "error"

    def begin(self, asked: Step[Any] | Sequence[Step[Any]], misuse: str = "") -> Work[Any]:
        """Takes the turn at once, so that an operation which is never awaited is noticed."""
        steps = [asked] if isinstance(asked, Step) else asked
        if not all(isinstance(step, Step) for step in steps):
            self._halt(StepMisuse("each argument of steps.all must be a RunStep or a CallStep"))
        label = _label(steps[0].name) if steps else "steps.all"
        with self._lock:
            self._check_stop()
            if self._current:
                misuse = f"{self._current} has not ended. Await each step, nest none, and run several with steps.all"
            if misuse:
                self._halt(StepMisuse(f"{label}: {misuse}"))
            self._current = label
        return self._operate(steps, label, isinstance(asked, Step))

    def finish(self) -> Work[None]:
        """Comes before a success."""
        self._check_stop()
        if self._current:
            self._halt(StepMisuse(f"the function returned before {self._current} had ended. Await each step"))
        self._check_reached("returned")
        yield from self._store_failures()

    def close(self) -> None:
        """Raises why the function has stopped, if it has. No thread or task that it has left can start a step."""
        self._attempt.is_replaying = False
        stop = self.stop
        self.stop = Parked()
        if stop is None:
            return
        note = None
        if self._unstored:
            note = _UNSTORED
            self._attempt.failure = "unknown"
        elif isinstance(stop, PermanentError):
            note = _FOR_GOOD
            self._attempt.failure = "stopped"
        if note and isinstance(stop, RetryLater):
            stop.message = f"{note}: {stop}"
        elif note and isinstance(stop, PermanentError | StepError):
            stop.args = (f"{note}: {stop}",)
        raise stop from stop.__cause__

    def _operate(self, asked: Sequence[Step[Any]], label: str, is_single: bool) -> Work[Any]:
        try:
            self._check_stop()
            steps = [self._reach(step) for step in asked]
            if new := [step for step in steps if not self._is_stored(step)]:
                yield from self._act(new)
            results = self._results(steps)
        except Stopped, StepFailed, GeneratorExit:
            raise
        except BaseException as error:
            # Such as a cancellation during a request. The code must not go on without the answer.
            self._halt(_named(label, error))
        finally:
            self._current = None
        return results[0] if is_single else results

    def _reach(self, asked: Step[Any]) -> CheckedStep:
        try:
            step = check_step(self._seed, asked)
        except Exception as error:
            self._halt(StepMisuse(f"{_label(asked.name)}: {error}"))
        if step.name in self._reached:
            self._halt(StepMisuse(f"{_label(step.name)}: the name is used twice"))
        self._reached.add(step.name)
        self._unreplayed.discard(step.name)
        if not self._unreplayed:
            self._attempt.is_replaying = False
        self._required.pop(step.name, None)
        self._approvals.pop(step.name, None)
        row = self._unreached.pop(step.name, None)
        if row and row["key"] != step.key:
            self._check_change(step, row)
            if step.body:
                step.key = str(row["key"])
        return step

    def _check_change(self, step: CheckedStep, row: StepView) -> None:
        """Rule 6."""
        if row["kind"] != step.kind:
            problem = f"is stored as a {row['kind']}, and is a {step.kind} now"
        elif _is_approval(row):
            problem = "has another prompt or other data now, for which its signal does not hold. Restore the code"
        elif wait := next(iter(self._approvals), None):
            problem = f"has another input now, for which the signal of {_label(wait)} may not hold. "
            problem += "Restore the code, or name both steps in `changed` if it does"
        elif step.name not in self._changed:
            problem = "has another input now. Restore the code, or name the step in `changed`"
        else:
            return
        self._halt(OtherCode(f"{_label(step.name)} {problem}"))

    def _check_reached(self, action: str) -> None:
        """Rule 5."""
        if name := next(iter(self._required), None):
            advice = "Restore the code. `changed` is only for a step that was inserted or removed on purpose: "
            advice += "going on after a refund would ship an order unpaid, and a renamed step would run again"
            self._halt(OtherCode(f"the code {action} without reaching the stored {_label(name)}. {advice}"))

    def _check_may_start(self, step: CheckedStep) -> None:
        if self._attempt.is_cancelled():
            self._attempt.has_noticed = True
            self._halt(Parked())
        if self._is_cancelled or isinstance(self.stop, Cancelled) or self._host.is_draining():
            self._halt(Parked())
        if self._is_full and step.name not in self._rows:
            limit = _TOO_MANY if self._rows_with(()) >= JOURNAL_STEPS else _TOO_LARGE
            self._halt(StepMisuse(f"{_label(step.name)}: the journal is full: {limit}"))

    def _check_room(self, new: list[CheckedStep]) -> None:
        """An `all` that ended at the limit would have done only a part of its work."""
        added = [step for step in new if step.name not in self._stored_names]
        if len(added) < 2:
            return
        needed = self._rows_with([*added, *(step for step, _ in self._raised)])
        if needed > JOURNAL_STEPS:
            self._halt(StepMisuse(f"{_label(added[0].name)}: steps.all would make {needed} steps, but {_TOO_MANY}"))

    def _rows_with(self, steps: Sequence[CheckedStep]) -> int:
        """Returns how many rows the journal has once it also has these steps."""
        added = sum(step.name not in self._stored_names for step in steps)
        return self._message_rows + len(self._stored_names) + added

    def _act(self, new: list[CheckedStep]) -> Work[None]:
        # Steps that the code has lost in a deploy are never reached.
        self._attempt.is_replaying = False
        for step in new:
            if self._required and step.name not in self._changed:
                self._check_reached(f"asked for {_label(step.name)}")
            self._check_may_start(step)
        self._check_room(new)
        yield from self._store_failures()
        # Any other write ends the node's doubt about the lost attempt, so the announcements come first.
        announced = [(step, _ANNOUNCEMENT) for step in new if step.body and self._announces]
        yield from self._store(announced + [(step, step.fields) for step in new if not step.body])
        self._check_stop()
        parts = [self._run(step) for step in new if step.body and not self._is_stored(step)]
        if len(parts) == 1:
            yield from parts[0]
        elif parts:
            yield Together(parts)
        self._check_stop()

    def _run(self, step: CheckedStep) -> Work[None]:
        """Runs a body, and stores what became of it. Several of these may run on threads."""
        try:
            self._check_may_start(step)
            started_at = time.monotonic()
            if fields := (yield from self._invoke(step)):
                self._unstored.add(step.name)
                yield from self._store([(step, b'%b,"took":"%dms"' % (fields, (time.monotonic() - started_at) * 1000))])
                self._unstored.remove(step.name)
        except Stopped:
            pass
        except GeneratorExit:
            raise
        except BaseException as error:
            self._note(_named(_label(step.name), error))

    def _invoke(self, step: CheckedStep) -> Work[bytes | None]:
        assert step.body and step.output_check
        if trap := find_trap(step.body):
            self._host.warn(step.name, trap)
        try:
            output = yield Invoke(step.body, step.key)
            if self._attempt.has_noticed:
                raise Cancelled("it has returned after a cancellation, so its work may be unfinished")
        except BaseException as error:
            if isinstance(error, GeneratorExit) or os.getpid() != self._attempt.process:
                raise
            why = shorten("; ".join(map(describe, leaves(error))))
            if all(isinstance(leaf, PermanentError) and not isinstance(leaf, StepMisuse) for leaf in leaves(error)):
                failed: Any = {"step": step.name, "state": "failed", "why": why}
                self._rows[step.name] = failed
                return None
            self._note(_named(_label(step.name), error))
            return b'"doubt":' + encode_json(why)
        if self._has_changed_input(step):
            self._host.warn(step.name, CHANGED_INPUT)
        try:
            encoded = encode_value("its result", output)
            if change := step.output_check.find_change(output):
                raise change
            return b'"output":' + encoded
        except Exception as error:
            self._note(StepMisuse(f"{_label(step.name)}: {error}"))
            return b'"doubt":' + encode_json(shorten(str(error)))

    def _has_changed_input(self, step: CheckedStep) -> bool:
        # With `changed`, the step may have the key of another input.
        if step.name in self._changed or all(type(argument) in SCALARS for argument in step.args):
            return False
        try:
            return step_key(self._seed, step.name, step.kind, step.args) != step.key
        except ValueError:
            return True

    def _results(self, steps: list[CheckedStep]) -> tuple[Any, ...]:
        others = [(step, row) for step in steps if (row := self._rows[step.name])["state"] != "succeeded"]
        if not others:
            return tuple([self._output(step) for step in steps])
        for step, row in others:
            if row.get("outcome_unknown") and not row.get("handled") and row["state"] != "running":
                problem = f"run {row.get('run')} may have had its effect ({_why(row)}). Retry, or settle the step"
                self._halt(PermanentError(f"{_label(step.name)} is in doubt: {problem}"))
        if any(row["state"] == "running" for _, row in others):
            self._halt(Parked())
        self._raised += [(step, b'"error":' + encode_json(_why(row))) for step, row in others if not row.get("handled")]
        step, row = others[0]
        raise (WaitTimedOut if row.get("timed_out") else StepFailed)(step.name, _why(row))

    def _output(self, step: CheckedStep) -> Any:
        try:
            return step.read(self._rows[step.name].get("output"))
        except Exception as error:
            self._halt(OtherCode(f"{_label(step.name)} has a stored result that cannot be read: {error}"))

    def _store_failures(self) -> Work[None]:
        raised = self._raised
        self._raised = []
        return self._store(raised)

    def _store(self, writes: list[tuple[CheckedStep, bytes]]) -> Work[None]:
        items: dict[str, bytes] = {}
        size = 0
        for step, fields in writes:
            item = step.item(fields)
            if len(items) == REQUEST_STEPS or (items and size + len(item) > REQUEST_BYTES):
                yield from self._request(b',"steps":[%b]' % b",".join(items.values()), list(items))
                items = {}
                size = 0
            items[step.name] = item
            size += len(item)
        if items:
            yield from self._request(b',"steps":[%b]' % b",".join(items.values()), list(items))

    def _request(self, fields: bytes, names: Sequence[str]) -> Work[Any]:
        answer = yield from self._send(fields, names)
        if answer["status"] != 200:
            self._halt(self._refusal(answer, names[len(answer["steps"]) :]))
        self._rows.update((row["step"], row) for row in answer["steps"] if row["state"] != "waiting")
        self._stored_names.update(row["step"] for row in answer["steps"])
        self._announces = answer.get("announce", False)
        if answer.get("full"):
            self._is_full = True
        if answer.get("cancelled"):
            self._is_cancelled = True
        self._attempt.run["last_attempt"] = answer["attempts_left"] == 0
        return answer

    def _send(self, fields: bytes, names: Sequence[str]) -> Work[Any]:
        """Repeats a request while the lease lasts."""
        attempt = self._attempt
        while True:
            try:
                return (yield Send(run_item(attempt.run, fields), len(names)))
            except CampanileError as error:
                problem = f"{_label(names[0]) if names else 'the journal'}: {error}"
                if is_rejected_body(error):
                    self._halt(StepMisuse(problem))
                if is_refusal(error):
                    self._halt(StepError(problem))
            # A release would hide that a step may have been sent. A drain waits for a result, as for a completion.
            if attempt.has_lease_ended() or (attempt.is_overdue and not self._unstored):
                self._halt(StepError(problem))
            yield RETRY_DELAY

    def _refusal(self, answer: Any, refused: Sequence[str]) -> BaseException:
        code = answer.get("code")
        detail = answer.get("detail") or ""
        if refused and not detail.startswith("step "):
            detail = f"{_label(refused[0])}: {detail}"
        if code == "lease_lost":
            self._attempt.lose(detail)
        if code == "lease_lost" or answer.get("cancelled"):
            return Parked()
        if code == "overloaded":
            return Parked(OVERLOADED_DELAY)
        if code == "signal_refused":
            return OtherCode(detail)
        return StepError(detail) if code == "task_not_found" else StepMisuse(detail)

    def _is_stored(self, step: CheckedStep) -> bool:
        return step.name in self._rows and _is_final(self._rows[step.name])

    def _check_stop(self) -> None:
        if self.stop is not None:
            raise Stopped(str(self.stop))

    def _note(self, stop: BaseException) -> None:
        """Among the members of `all`, the first of the most severe reasons wins."""
        with self._lock:
            if self.stop is None or _severity(stop) > _severity(self.stop):
                self.stop = stop

    def _halt(self, stop: BaseException) -> NoReturn:
        self._note(stop)
        raise Stopped(str(stop))


def _label(name: object) -> str:
    return f"step {name!r:.200}"


def _is_final(row: StepView) -> bool:
    return row["state"] == "succeeded" or row.get("handled", False)


def _is_approval(row: StepView) -> bool:
    return row["kind"] == "wait" and row["state"] == "succeeded"


def _why(row: StepView) -> str:
    return row.get("why") or row["state"]


def _severity(stop: BaseException) -> int:
    return 2 if isinstance(stop, PermanentError) else 0 if isinstance(stop, Parked | Release) else 1


def _named(label: str, error: BaseException) -> BaseException:
    """Returns an error with the step's name, and with the meaning and the stack of this one."""
    errors = leaves(error)
    if isinstance(error, SystemExit | KeyboardInterrupt) or all(isinstance(one, Release) for one in errors):
        return error
    message = f"{label}: {'; '.join(map(describe, errors))}"
    named: Exception
    if delays := [one.delay for one in errors if isinstance(one, RetryLater)]:
        named = RetryLater(message, max(delays))
    elif isinstance(error, Cancelled | asyncio.CancelledError):
        named = Cancelled(message)
    else:
        named = StepMisuse(message) if isinstance(error, StepMisuse) else StepError(message)
    named.__cause__ = error
    return named
