"""The errors of API calls. Each class says whether the request may have taken effect."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from .types import Problem

REJECTED_BODY = (400, 413, 422)
"""The statuses of a request that failed because of its contents."""
UNKNOWN_FIELD = "unknown_field"
_UPGRADE = "if the field is spelled correctly, upgrade the nodes: an SDK needs nodes of its own release or later"


class CampanileError(Exception):
    """A call failed. `code`, `detail` and `status` are None unless the response had them."""

    def __init__(self, message: str, problem: Problem | None = None, status: int | None = None) -> None:
        super().__init__(message)
        self.problem = problem
        self.status = status
        self.code = problem["code"] if problem else None
        self.detail = problem.get("detail") if problem else None
        self.idempotency_key: str | None = None
        """The key that the call had. Repeating the call with it does nothing twice."""

    @property
    def retryable(self) -> bool:
        """Whether the same call may succeed later."""
        if isinstance(self, UnreachableError | OutcomeUnknownError):
            return True
        return bool(self.problem.get("retryable")) if self.problem else self.status == 429


class ApiError(CampanileError):
    """The request was rejected, and had no effect."""


class UnreachableError(CampanileError):
    """No node gave a usable response, and the request had no effect."""


class OutcomeUnknownError(CampanileError):
    """The write may or may not have taken effect: its response was lost, or the cluster does not know."""


class BatchError(CampanileError):
    """Items of a batch failed. The others have taken effect."""

    results: list[Any]
    """What the call would have returned, with None for each item that failed."""
    errors: dict[int, CampanileError]
    """By the item's index, from 0."""

    @property
    def retryable(self) -> bool:
        return any(error.retryable for error in self.errors.values())


def is_rejected_body(error: CampanileError) -> bool:
    """Whether the same body would always fail. A node accepts an unknown field once it is upgraded."""
    return error.status in REJECTED_BODY and error.code != UNKNOWN_FIELD


def is_refusal(error: CampanileError) -> bool:
    """Whether a node has refused a worker's result. A proxy may be restarting, and a token may be replaced soon."""
    return error.problem is not None and not error.retryable and error.status != 401 and error.code != UNKNOWN_FIELD


def is_proxys_rejection(error: CampanileError) -> bool:
    """It is about the body only if the proxy passes an empty request, and then rejects the body again."""
    return error.problem is None and error.status in REJECTED_BODY


@contextmanager
def probing() -> Iterator[None]:
    """Surrounds that empty request. Unless a node answers it, the call counts as unanswered."""
    try:
        yield
    except CampanileError as error:
        if error.problem is None:
            raise UnreachableError(str(error)) from None


def batch_error(results: Sequence[Any], errors: Mapping[int, CampanileError]) -> BatchError:
    index = min(errors)
    first = errors[index]
    message = f"{len(errors)} of {len(results)} items failed, the first at index {index}: {first}"
    error = BatchError(message, first.problem, first.status)
    error.results = list(results)
    error.errors = dict(errors)
    return error


def api_error(problem: Any, status: int | None) -> ApiError:
    message = f"{problem['code']}: {problem.get('detail')}"
    if problem["code"] == UNKNOWN_FIELD:
        message += f" ({_UPGRADE})"
    return ApiError(message, problem, status)
