"""Lets concurrent triggers share one batch request. This module does no I/O.

The first caller of a group sends the request, once. Each call that it does not settle continues alone, with the same
key and with its own errors and retries. So no job may be shared without a key, and none can fail another.
"""

import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from ._call import NDJSON, Call
from ._encode import encode_json
from ._errors import api_error
from ._failover import KINDS, Failover, Failure, Kind
from ._settings import Settings
from ._transport import Request

IN_FLIGHT = 2
"""While this many requests for a namespace are in flight, further triggers in it gather."""
PATIENCE = 0.05
"""The longest that a group waits for one of those requests to end."""
GROUP_JOBS = 128
"""A longer batch needs one of the few slots that a node has for batches."""
GROUP_BYTES = 512 * 1024
"""Many proxies take at most 1 MiB."""
REFUSED_SECONDS = 300.0
"""How long no more batches are sent of a kind that a node or a proxy has refused."""


@dataclass(slots=True)
class Member:
    """One call of a group."""

    call: Call
    wake: Callable[[], object]
    """Tells the first member that it may send, and the others that their group has ended."""
    is_cancelled: Callable[[], bool] = lambda: False
    """A task is cancelled before it runs again, and so before it could leave."""
    joined_at: float = field(default_factory=time.monotonic)
    has_left: bool = False
    answer: Any = None
    failure: Failure | None = None
    """Why the shared request did not settle the call, if that matters for the next request."""


class Group:
    def __init__(self, key: object, first: Member) -> None:
        self.key = key
        self.first = first
        self.members: list[Member] = []
        self.size = 0
        self.must_wait = False
        self.is_in_flight = False
        self.is_mixed = False
        """Whether the shared request is for several tasks, so that each line names its own."""
        self.failover: Failover | None = None
        """Of the shared request, if there is one."""
        self.awaits_outcome = False
        """Stays true if the first caller is cancelled after sending the shared request."""

    def share(self, settings: Settings) -> Failover:
        """The call gets its body from `request`."""
        first = self.first
        headers = {name: value for name, value in first.call.headers.items() if name != "idempotency-key"}
        headers["content-type"] = NDJSON
        target = first.call.target
        self.is_mixed = any(member.call.target != target for member in self.members)
        if self.is_mixed:
            target = target.rsplit("/", 2)[0] + "/-/trigger"
        call = Call("POST", f"{target}:batch", headers, None, False, True, NDJSON, False)
        self.failover = Failover(settings, call, first.joined_at)
        return self.failover

    def request(self, failover: Failover) -> Request:
        """Returns the shared request. It must be sent at once, because members leave during any wait."""
        self.drop_cancelled()
        failover.call.content = b"".join([_line(member.call, self.is_mixed) for member in self.members])
        request = failover.request(0)
        self.awaits_outcome = True
        return request

    def drop_cancelled(self) -> None:
        self.members = [one for one in self.members if not (one.has_left or one.is_cancelled())]

    def settle(self, lines: list[Any]) -> None:
        for member, line in zip(self.members, lines, strict=True):
            if "job" in line:
                member.answer = line["job"]
            else:
                # A single trigger says best why a job is refused.
                kind = KINDS.get(line["error"]["code"])
                member.failure = kind and Failure(kind, api_error(line["error"], line["status"]))
        self.awaits_outcome = False

    def continuation(self, member: Member, settings: Settings) -> tuple[Failover, float]:
        """Returns how a call continues alone, and after how many seconds. Raises if it has failed for good."""
        if not self.failover:
            return Failover(settings, member.call, member.joined_at), 0.0
        failover = self.failover.branch(member.call, member.joined_at)
        if self.awaits_outcome:
            failover.interrupt()
        return failover, failover.delay_after(member.failure.copy()) if member.failure else 0.0


class Groups:
    """The groups of one process or event loop."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._gathering: dict[object, Group] = {}
        self._in_flight: dict[object, int] = {}
        self._refused_until = -math.inf
        self._unmixed_until = -math.inf

    def admits(self, call: Call) -> bool:
        return call.shares is not None and time.monotonic() >= self._refused_until

    def key_of(self, call: Call) -> object:
        """Equal for the calls that may share a request now."""
        return call.shares if time.monotonic() >= self._unmixed_until else (call.shares, call.target)

    def start_alone(self, key: object) -> bool:
        """Returns true if there is no call to share a request with. The caller must then call `end_request`."""
        with self._lock:
            if key in self._in_flight or key in self._gathering:
                return False
            self._in_flight[key] = 1
            return True

    def end_request(self, key: object) -> None:
        with self._lock:
            if others := self._in_flight.pop(key) - 1:
                self._in_flight[key] = others
            if others < IN_FLIGHT and (following := self._gathering.get(key)):
                self._release(following)

    def join(self, member: Member) -> Group:
        """The group's first member must call `close` and then `end`."""
        call = member.call
        key = self.key_of(call)
        size = len(call.content or b"") + len(call.headers["idempotency-key"])
        with self._lock:
            group = self._gathering.get(key)
            if not group or len(group.members) >= GROUP_JOBS or group.size + size > GROUP_BYTES:
                if group:
                    self._release(group)
                group = self._gathering[key] = Group(key, member)
                group.must_wait = self._in_flight.get(key, 0) >= IN_FLIGHT
            group.members.append(member)
            group.size += size
        return group

    def close(self, group: Group) -> bool:
        """Admits no more members. Returns whether there are several."""
        with self._lock:
            self._stop_gathering(group)
            self._in_flight[group.key] = self._in_flight.get(group.key, 0) + 1
            group.is_in_flight = True
            group.drop_cancelled()
        return len(group.members) > 1

    def abandon(self, group: Group, member: Member) -> bool:
        """Takes a member out of a group, unless it is too late for that."""
        with self._lock:
            self._stop_gathering(group)
            member.has_left = not group.is_in_flight
            return member.has_left

    def refuse(self, group: Group, failure: Failure) -> None:
        """Records that the shared request has failed as a whole."""
        error = failure.error
        if error.status in (403, 404, 405) and error.code not in ("task_not_found", "namespace_not_found"):
            if group.is_mixed:
                self._unmixed_until = time.monotonic() + REFUSED_SECONDS
            else:
                self._refused_until = time.monotonic() + REFUSED_SECONDS
        # A single trigger may succeed where the batch was refused for good, and reads the token again if it must.
        if failure.kind not in (Kind.PERMANENT, Kind.UNAUTHENTICATED):
            for member in group.members:
                member.failure = failure
        group.awaits_outcome = False

    def end(self, group: Group) -> None:
        with self._lock:
            self._stop_gathering(group)
            for member in group.members[1:]:
                member.wake()
            if group.is_in_flight:
                self.end_request(group.key)

    def _stop_gathering(self, group: Group) -> None:
        if self._gathering.get(group.key) is group:
            del self._gathering[group.key]

    def _release(self, group: Group) -> None:
        if group.must_wait:
            group.must_wait = False
            group.first.wake()


def _line(call: Call, names_task: bool) -> bytes:
    fields = (call.content or b"{}")[1:-1]
    task = b',"task":' + encode_json(unquote(call.target.rsplit("/", 2)[1])) if names_task else b""
    return b'{"key":%b%b%b%b}\n' % (encode_json(call.headers["idempotency-key"]), task, fields and b",", fields)
