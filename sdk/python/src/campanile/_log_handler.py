"""Connects the standard `logging` module to the logs of runs. A record must never reach another job's log."""

import logging
from contextvars import ContextVar

from ._job import Job
from ._log import log

current_job: ContextVar[Job | None] = ContextVar("campanile_job", default=None)


class JobLogHandler(logging.Handler):
    """Adds each record to the log of the job that emits it. It ignores other records, and those of this package.

    Warnings and higher levels are marked as errors. The handler finds the job in a context variable, which asyncio's
    tasks and `asyncio.to_thread` inherit. In other threads, use `job.log` or `contextvars.copy_context().run`. Do not
    put the handler behind a `QueueHandler`. The lines of a process that a handler forks are dropped.
    """

    def emit(self, record: logging.LogRecord) -> None:
        # The worker reports on all its jobs, in whichever context it happens to run.
        if (job := current_job.get()) is None or record.name == log.name:
            return
        try:
            job.log(self.format(record), error=record.levelno >= logging.WARNING)
        except Exception:
            self.handleError(record)
