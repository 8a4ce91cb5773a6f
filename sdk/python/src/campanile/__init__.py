"""Client, worker and webhook helpers for the Campanile job scheduler."""

import pkgutil

from ._call import trace_context
from ._client import AsyncClient, Client, TaskOptions
from ._errors import ApiError, CampanileError, OutcomeUnknownError, UnreachableError
from ._job import Cancelled, Job, PermanentError, Release, RetryLater
from ._receiver import FencingGuard, SignatureError, StaleTokenError, Webhook, verify_webhook
from ._worker import Worker

# Code generated from the gRPC definitions is the package `campanile.v1`, in a directory of the user's.
__path__ = pkgutil.extend_path(__path__, __name__)

__all__ = [
    "ApiError",
    "AsyncClient",
    "CampanileError",
    "Cancelled",
    "Client",
    "FencingGuard",
    "Job",
    "OutcomeUnknownError",
    "PermanentError",
    "Release",
    "RetryLater",
    "SignatureError",
    "StaleTokenError",
    "TaskOptions",
    "UnreachableError",
    "Webhook",
    "Worker",
    "trace_context",
    "verify_webhook",
]
