"""The completion that each outcome of a handler becomes."""

import traceback
from pathlib import Path

from ._attempt import Attempt, Completion, Failure, timeout_reason
from ._job import PermanentError, Release, RetryLater, Throttled, UnreadablePayload, encode_value
from ._times import duration

ERROR_CHARACTERS = 1000
"""At most 4 KiB in UTF-8."""
STACK_BYTES = 16_000
_PACKAGE = Path(__file__).parent
_DETAILS = ("stack", "output_tail")


def release(delay: float) -> Completion:
    return RELEASE.adding(retry=duration(delay))


SUCCEED = Completion("succeed")
RELEASE = Completion("release")
DECLINE = Completion("decline")
UNHANDLED = DECLINE.adding(unhandled=True)


def output_completion(output: object) -> Completion:
    if output is None:
        return SUCCEED
    try:
        return Completion("succeed", {"output": encode_value("the output", output)})
    except ValueError as error:
        # The work is done, and a retry would repeat it.
        raise PermanentError(str(error)) from None


def error_completion(error: BaseException, failure: Failure) -> Completion:
    """In an exception group, the most severe error decides: a permanent one, then any other failure, then a release."""
    errors = leaves(error)
    failures = [one for one in errors if not isinstance(one, Release)]
    if not failures:
        return _longest_release([one for one in errors if isinstance(one, Release)])
    delays = [one.delay for one in failures if isinstance(one, RetryLater)]
    retry = duration(max(delays)) if delays else "auto"
    if any(isinstance(one, PermanentError) for one in failures):
        retry = "never"
    completion = failure_completion(failure, "; ".join(dict.fromkeys(map(describe, failures))), retry)
    stack = _stack(error).encode(errors="replace")
    if len(stack) > STACK_BYTES:
        stack = stack[: STACK_BYTES // 2] + "\n…\n".encode() + stack[-STACK_BYTES // 2 :]
    completion = completion.adding(stack=stack.decode(errors="ignore"))
    return completion.adding(unreadable=True) if isinstance(error, UnreadablePayload) else completion


def _longest_release(releases: list[Release]) -> Completion:
    longest = max(releases, key=lambda one: (one.delay, isinstance(one, Throttled)))
    completion = release(longest.delay)
    return completion.adding(throttled=True) if isinstance(longest, Throttled) else completion


def failure_completion(failure: Failure, message: str, retry: str) -> Completion:
    return Completion("fail").adding(failure=failure, error=shorten(message), retry=retry)


def timeout_completion(attempt: Attempt, returned: Completion | None = None) -> Completion:
    """Keeps the stack of what the handler has `returned`, which shows where the timeout has stopped it."""
    completion = failure_completion("unknown", timeout_reason(attempt.timeout), "timed_out")
    if returned and "stack" in returned.fields:
        return completion._replace(fields=completion.fields | {"stack": returned.fields["stack"]})
    return completion


def replace_rejected(completion: Completion, reason: str | None) -> Completion | None:
    """Returns what to send instead of a completion whose contents the cluster has rejected, if anything."""
    if completion.result == "succeed":
        return failure_completion("unknown", f"the output was rejected: {reason}", "never")
    kept = {name: value for name, value in completion.fields.items() if name not in _DETAILS}
    return Completion(completion.result, kept) if kept != completion.fields else None


def shorten(message: str) -> str:
    """Returns the message as one that the cluster stores unchanged."""
    if len(message) > ERROR_CHARACTERS:
        message = f"{message[: ERROR_CHARACTERS // 2]} … {message[-ERROR_CHARACTERS // 2 :]}"
    # A file name in a message can have surrogates, which UTF-8 cannot encode.
    return message.encode(errors="replace").decode()


def leaves(error: BaseException) -> list[BaseException]:
    """Returns the error, or the members of an exception group."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for member in error.exceptions for leaf in leaves(member)]
    return [error]


def describe(error: BaseException) -> str:
    try:
        message = str(error)
    except Exception:
        message = ""
    if message and isinstance(error, PermanentError | RetryLater):
        return message
    return type(error).__name__ + (f": {message}" if message else "")


def _stack(error: BaseException) -> str:
    """Starts at the handler."""
    frames = error.__traceback__
    while frames and Path(frames.tb_frame.f_code.co_filename).parent == _PACKAGE:
        frames = frames.tb_next
    try:
        return "".join(traceback.format_exception(type(error), error, frames))
    except Exception:
        return describe(error)
