"""Client, worker and webhook helpers for the Campanile job scheduler."""

import pkgutil

from ._app import App
from ._call import trace_context
from ._client import AsyncClient, Client
from ._definition import TaskOptions
from ._enqueue_call import EnqueueCall
from ._errors import ApiError, BatchError, CampanileError, OutcomeUnknownError, UnreachableError
from ._job import (
    Cancelled,
    Job,
    PermanentError,
    Release,
    RetryLater,
    StepFailed,
    Throttled,
    UnreadablePayload,
    WaitTimedOut,
)
from ._jobs import BatchJob, JobOptions, RunFilter
from ._log_handler import JobLogHandler
from ._receiver import FencingGuard, SignatureError, StaleTokenError, Webhook, verify_webhook
from ._schedules import Schedule
from ._steps import CallStep, RunStep, Steps
from ._task import Run, RunErasedError, RunFailedError, Task
from ._worker import Worker

# Code generated from the gRPC definitions is the package `campanile.v1`, in a directory of the user's.
__path__ = pkgutil.extend_path(__path__, __name__)

__all__ = [
    "ApiError",
    "App",
    "AsyncClient",
    "BatchError",
    "BatchJob",
    "CallStep",
    "CampanileError",
    "Cancelled",
    "Client",
    "EnqueueCall",
    "FencingGuard",
    "Job",
    "JobLogHandler",
    "JobOptions",
    "OutcomeUnknownError",
    "PermanentError",
    "Release",
    "RetryLater",
    "Run",
    "RunErasedError",
    "RunFailedError",
    "RunFilter",
    "RunStep",
    "Schedule",
    "SignatureError",
    "StaleTokenError",
    "StepFailed",
    "Steps",
    "Task",
    "TaskOptions",
    "Throttled",
    "UnreachableError",
    "UnreadablePayload",
    "WaitTimedOut",
    "Webhook",
    "Worker",
    "trace_context",
    "verify_webhook",
]
