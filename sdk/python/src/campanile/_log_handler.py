"""Connects the standard `logging` module to the logs of runs. A record must never reach another job's log."""

import logging
from contextvars import ContextVar

from ._job import Job
from ._log import log

current_job: ContextVar[Job | None] = ContextVar("campanile_job", default=None)


class JobLogHandler(logging.Handler):
    """Adds each record to the log of the job that emits it. It ignores other records, and those of this package."""

    def emit(self, record: logging.LogRecord) -> None:
        # The worker reports on all its jobs, in whichever context it happens to run.
        if (job := current_job.get()) is None or record.name == log.name:
            return
        try:
            job.log(self.format(record), error=record.levelno >= logging.WARNING)
        except Exception:
            self.handleError(record)
