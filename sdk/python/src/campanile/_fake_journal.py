"""A durable function's journal in memory, for tests. It ends each sleep, wait and call at once."""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from ._encode import encode_json
from ._job import Job, WaitTimedOut
from ._journal import Send, StepMisuse
from ._log import log

_KINDS = {"sleep": "sleep", "signal": "wait", "task": "call"}


@dataclass
class Answers:
    """What a test gives to the waits and the calls of its function."""

    signals: Mapping[str, Any]
    calls: Mapping[str, Any]
    callable_tasks: Collection[str] | None


class FakeJournal:
    announces = False
    """Whether the function is to store a `doubt` before each body."""

    def __init__(self, answers: Answers) -> None:
        self._answers = answers
        self._taken: dict[str, list[str]] = {}
        """The waits that have used each queue's answers."""
        self.rows: dict[str, Any] = {}

    def attach(self, job: Job) -> None:
        """Makes the job a claim of this journal."""
        job._attempt.run["journal"] = {
            "seed": job.occurrence,
            "rows": len(self.rows),
            "attempts_left": 1,
            "announce": self.announces,
        }

    def is_draining(self) -> bool:
        return False

    def warn(self, step: str, trap: str) -> None:
        log.warning("step %r: %s", step, trap)

    async def send_async(self, request: Send) -> Any:
        return self.send(request)

    def send(self, request: Send) -> Any:
        items = json.loads(request.item).get("steps")
        rows = [self._store(item) for item in items] if items else list(self.rows.values())
        # The function may change the results that it gets.
        copies = json.loads(json.dumps(rows))
        return {"status": 200, "steps": copies, "attempts_left": 1, "announce": self.announces}

    def _store(self, item: Any) -> Any:
        row = self.rows[item["step"]] = self._row(item)
        return row

    def _row(self, item: Any) -> Any:
        """Returns what a step of a request becomes."""
        name = item["step"]
        row = failed_row(item)
        if "error" in item:
            return {**self.rows.get(name, row), "why": item["error"], "handled": True}
        if "doubt" in item:
            return row
        output = self._output(name, row["kind"], item)
        if output is WaitTimedOut:
            return {**row, "why": "no signal came before its timeout", "timed_out": True}
        return {**row, "state": "succeeded", "output": output}

    def _output(self, name: str, kind: str, item: Any) -> Any:
        if kind in ("run", "sleep"):
            return item.get("output")
        tasks = self._answers.callable_tasks
        if kind == "call" and tasks is not None and item["task"] not in tasks:
            raise StepMisuse(f"the task {item['task']!r} is not in the function's `calls`")
        answer = self._answer(name, kind, item.get("signal", {}).get("name"))
        return answer if answer is WaitTimedOut else json.loads(encode_json(answer))

    def _answer(self, name: str, kind: str, queue: str | None) -> Any:
        argument = "signals" if kind == "wait" else "calls"
        answers = self._answers.signals if kind == "wait" else self._answers.calls
        if queue is None:
            if name not in answers:
                raise StepMisuse(f"the test must give its output: {argument}={{{name!r}: …}}")
            return answers[name]
        waits = self._taken.setdefault(queue, [])
        if name not in waits:
            waits.append(name)
        messages = answers.get(queue)
        if not isinstance(messages, list) or len(messages) <= waits.index(name):
            raise StepMisuse(f"the test must give a list with an output for each wait: signals={{{queue!r}: […]}}")
        return messages[waits.index(name)]


def failed_row(item: Any) -> dict[str, Any]:
    kind = next((kind for member, kind in _KINDS.items() if member in item), "run")
    return {"step": item["step"], "key": item["key"], "kind": kind, "state": "failed"}
