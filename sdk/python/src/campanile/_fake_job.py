"""A job without a cluster, for tests and for a task that is called as a function."""

import json
import math
from collections.abc import Mapping
from concurrent.futures import Future
from datetime import UTC, datetime
from typing import Any

from ._attempt import Attempt
from ._encode import encode_json
from ._job import Job
from ._times import Time, convert_times
from .types import StepContext


class FakeJob(Job):
    """A job that records what its handler reports.

    `checkpoints` has the saved checkpoints, and `progress` and `progress_data` the last progress.
    """

    def __init__(
        self,
        *,
        attempt: int = 1,
        checkpoint: Any = None,
        scheduled_at: Time | None = None,
        occurrence: str = "t1-0",
        workflow: StepContext | None = None,
        labels: Mapping[str, str] | None = None,
        is_last_attempt: bool = False,
    ) -> None:
        run: Any = {
            "run": "r1",
            "token": attempt,
            "task": "test",
            "queue": "test",
            "attempt": attempt,
            "occurrence": occurrence,
            "scheduled_at": convert_times("time", scheduled_at or datetime.now(UTC)),
            "checkpoint": json.loads(encode_json(checkpoint)),
            "workflow": workflow,
            "labels": dict(labels or {}),
            "last_attempt": is_last_attempt,
            "expires_in": "30s",
        }
        super().__init__(Attempt(run, 0, math.inf, lambda: None))
        self.checkpoints: list[Any] = []
        """What the handler has saved, oldest first."""

    @property
    def progress(self) -> float | None:
        """What the handler has reported last."""
        return self._attempt.progress

    @property
    def progress_data(self) -> Any:
        """The last data that the handler has reported, as parsed JSON."""
        return json.loads(self._attempt.progress_data or b"null")

    def cancel(self) -> None:
        """Makes `cancelled` true."""
        self._attempt.cancel("the run was cancelled")

    def _send_checkpoint(self, value: Any) -> Future[bool]:
        stored = super()._send_checkpoint(value)
        self.checkpoints += [json.loads(checkpoint) for checkpoint, _ in self._attempt.checkpoints]
        self._attempt.settle_checkpoints(len(self._attempt.checkpoints), True)
        return stored
