"""The errors of API calls. Each class says whether the request may have taken effect."""

from .types import Problem


class CampanileError(Exception):
    """A call failed. `code`, `detail` and `status` are None unless the response had them."""

    def __init__(self, message: str, problem: Problem | None = None, status: int | None = None) -> None:
        super().__init__(message)
        self.problem = problem
        self.status = status
        self.code = problem["code"] if problem else None
        self.detail = problem.get("detail") if problem else None

    @property
    def retryable(self) -> bool:
        """Whether the same call may succeed later."""
        if isinstance(self, UnreachableError | OutcomeUnknownError):
            return True
        return bool(self.problem and self.problem.get("retryable"))


class ApiError(CampanileError):
    """The request was rejected, and had no effect."""


class UnreachableError(CampanileError):
    """No node gave a usable response, and the request had no effect."""


class OutcomeUnknownError(CampanileError):
    """The write may or may not have taken effect: its response was lost, or the cluster does not know."""
