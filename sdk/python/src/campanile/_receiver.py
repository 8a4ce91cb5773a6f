"""Helpers for programs that receive webhooks: signatures and fencing tokens."""

import base64
import hmac
import threading
import time
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass


class SignatureError(Exception):
    """The request is not a recent webhook that was signed with the secret."""


class StaleTokenError(Exception):
    """A later attempt of the run has already arrived."""


@dataclass(frozen=True)
class Webhook:
    """The headers of a webhook. The signature covers only `id`, the time and the body."""

    id: str
    """The same in every attempt of an occurrence. Use it as the idempotency key of the effect."""
    task: str
    run_id: str
    attempt: int
    fencing_token: int


def verify_webhook(
    headers: Mapping[str, str], body: bytes, secret: str | Sequence[str], *, tolerance: float = 300
) -> Webhook:
    """Checks a request's Standard Webhooks signature, and that it was sent within `tolerance` seconds of now.

    `body` is the bytes as they arrived. `secret` is `whsec_…`, or a list of accepted secrets.
    """
    keys = [_signing_key(text) for text in ([secret] if isinstance(secret, str) else secret)]
    values = {name.lower(): value for name, value in headers.items()}

    def text(name: str) -> str:
        if name not in values or not values[name].isascii():
            raise SignatureError(f"the header {name} is missing or not ASCII")
        return values[name]

    def number(name: str) -> int:
        if not text(name).isdigit() or len(text(name)) > 20:
            raise SignatureError(f"the header {name} is not a number")
        return int(text(name))

    signed = f"{text('webhook-id')}.{text('webhook-timestamp')}.".encode() + body
    expected = ["v1," + base64.b64encode(hmac.digest(key, signed, "sha256")).decode() for key in keys]
    if not any(hmac.compare_digest(given, valid) for given in text("webhook-signature").split() for valid in expected):
        raise SignatureError("the signature does not match the body and the secret")
    if abs(time.time() - number("webhook-timestamp")) > tolerance:
        raise SignatureError(f"webhook-timestamp is more than {tolerance} s from now, so the request may be a replay")
    return Webhook(
        id=text("webhook-id"),
        task=values.get("campanile-task", ""),
        run_id=text("campanile-run-id"),
        attempt=number("campanile-attempt"),
        fencing_token=number("campanile-fencing-token"),
    )


def _signing_key(secret: str) -> bytes:
    try:
        key = base64.b64decode(secret.removeprefix("whsec_"), validate=True)
    except ValueError:
        key = b""
    if not secret.startswith("whsec_") or not 24 <= len(key) <= 64:
        raise ValueError("a signing secret is whsec_ followed by 24 to 64 bytes in base64")
    return key


class FencingGuard:
    """Remembers the highest fencing token of the `capacity` most recently seen runs, in this process's memory."""

    def __init__(self, capacity: int = 100_000) -> None:
        if capacity < 1:
            raise ValueError(f"capacity must be at least 1, got {capacity}")
        self._capacity = capacity
        self._highest: OrderedDict[str, int] = OrderedDict()
        self._lock = threading.Lock()

    def check(self, run_id: str, token: int) -> None:
        """Records the token. Raises `StaleTokenError` if the run has had a higher one."""
        with self._lock:
            highest = self._highest[run_id] = max(token, self._highest.pop(run_id, token))
            if len(self._highest) > self._capacity:
                self._highest.popitem(last=False)
        if token < highest:
            raise StaleTokenError(f"run {run_id} has had the fencing token {highest}, so {token} is stale")
