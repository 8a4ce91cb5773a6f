"""Moves an outbox's rows to the cluster, beside a worker. It must never delete a row that the cluster has not accepted.

It keeps no position in the table, because transactions commit in another order than that of their rows' ids. A second
relay does no harm: each sends a row with the same key, and only once the cluster has the rows before it.
"""

import concurrent.futures
import json
import math
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ._call import APP_HEADER, NDJSON, build_call
from ._client import Client
from ._errors import ApiError, CampanileError, api_error
from ._failover import KINDS
from ._log import log
from ._outbox import KEY_TTL, TABLE, BaseOutbox, Execute
from ._threads import start_system_thread

POLL_SECONDS = 0.2
FAILURE_PAUSE_SECONDS = 1.0
STOP_SECONDS = 2.0
"""How long a worker's end waits for its relay, which may be cut off at any point."""
RETRY_MILLISECONDS = 60_000
NEVER = 2**53 - 1
"""The `retry_at` of a row that is refused for good."""
DENIAL_LOG_SECONDS = 30.0
"""How often the log repeats that the relay's token is refused."""
ROWS = 100
"""Of one query, and of one request. A request may name 128 tasks."""
REQUEST_BYTES = 768 * 1024
PASS_SECONDS = 5.0
"""A pass starts no request after this time."""
REQUEST_SECONDS = 15.0
FROZEN_AFTER = "30s"
"""PostgreSQL ends the connection of a relay that holds the lock and is silent for this long."""

_LOCK = """
    SELECT pg_try_advisory_xact_lock(hashtext(:lock)), set_config('idle_in_transaction_session_timeout', :silence, true)
"""
_SELECT = f"SELECT id, job_key, job, ordered_key, traceparent FROM {TABLE} WHERE app = :app"
_BLOCKED_KEYS = f"SELECT ordered_key FROM {TABLE} WHERE app = :app AND retry_at IS NOT NULL AND ordered_key IS NOT NULL"
# PostgreSQL hashes the keys once. For NOT EXISTS, it may scan a table that has just filled up once for each row.
_NEW = f"""
    {_SELECT} AND retry_at IS NULL AND (ordered_key IS NULL OR ordered_key NOT IN ({_BLOCKED_KEYS}))
    ORDER BY id LIMIT {ROWS}
"""
_DUE_AGAIN = f"{_SELECT} AND retry_at <= :now ORDER BY retry_at, id LIMIT {ROWS}"
_REFUSE = f"UPDATE {TABLE} SET error = :error, retry_at = :retry_at WHERE id = :id"
_GIVE_UP = f"UPDATE {TABLE} SET error = :error, retry_at = {NEVER}, ordered_key = NULL WHERE id = :id"
_KEY_IS_TAKEN = (
    "idempotency_mismatch: the row's idempotency key belongs to another job, which stands. "
    "The row will not be sent again"
)


class _StoredRow(NamedTuple):
    id: int
    job_key: str
    job: str
    ordered_key: str | None
    traceparent: str | None

    def line(self) -> bytes:
        """Keeps the job's text, because the cluster compares a repeat's payload as it is written."""
        text = self.job.replace("\n", " ").strip()
        try:
            needs_key = "key" not in json.loads(text).keys()  # noqa: SIM118
        except ValueError, AttributeError:
            # The cluster refuses the line.
            return json.dumps(text).encode() + b"\n"
        if needs_key:
            text = f'{{"key":{json.dumps(self.job_key)},{text[1:]}'
        return text.encode() + b"\n"


@dataclass
class _Pass:
    """What has become of the rows of one transaction."""

    accepted: list[int] = field(default_factory=list)
    refused: dict[int, CampanileError] = field(default_factory=dict)
    given_up: list[int] = field(default_factory=list)
    blocked_keys: set[str | None] = field(default_factory=set)
    failure: CampanileError | None = None
    """Says nothing about a row, and ends the pass."""

    def refuse(self, row: _StoredRow, error: CampanileError) -> None:
        if error.code == "idempotency_mismatch":
            # Once the key has expired, the cluster would accept the row, and run a second job.
            log.error("the cluster refuses row %d of %s: %s", row.id, TABLE, _KEY_IS_TAKEN)
            self.given_up.append(row.id)
            return
        log.error("the cluster refuses row %d of %s, which is sent again in a minute: %s", row.id, TABLE, error)
        self.refused[row.id] = error
        if row.ordered_key is not None:
            self.blocked_keys.add(row.ordered_key)


class Relay:
    """Works on a thread until `stop`. It has its own connections, so that no handler can keep it waiting."""

    def __init__(self, app: str, outbox: BaseOutbox, new_client: Callable[[], Client]) -> None:
        self._app = app
        self._is_stopped = False
        self._finished = start_system_thread("campanile-relay", lambda: self._run(outbox, new_client))

    def stop(self) -> None:
        self._is_stopped = True
        concurrent.futures.wait([self._finished], STOP_SECONDS)

    def _run(self, outbox: BaseOutbox, new_client: Callable[[], Client]) -> None:
        failure: type[Exception] | None = None
        denial_logged_at = -math.inf
        while not self._is_stopped:
            try:
                with closing(outbox.open_database()) as database, new_client() as client:
                    while not self._is_stopped:
                        done = database.transact(lambda execute: self._pass(execute, client, database.is_postgresql))
                        if done.failure:
                            raise done.failure
                        if failure:
                            log.info("the outbox's relay works again")
                        failure = None
                        denial_logged_at = -math.inf
                        if not (done.accepted or done.refused or done.given_up):
                            time.sleep(POLL_SECONDS)
            except Exception as error:
                if isinstance(error, ApiError) and error.code in ("forbidden", "unauthenticated"):
                    if time.monotonic() >= denial_logged_at + DENIAL_LOG_SECONDS:
                        denial_logged_at = time.monotonic()
                        log.error(
                            "the outbox is not relayed until the worker's token has the permission run: %s", error
                        )
                elif type(error) is not failure:
                    log.warning("the outbox's relay has failed, and keeps trying: %s", error)
                failure = type(error)
                time.sleep(FAILURE_PAUSE_SECONDS)

    def _pass(self, execute: Execute, client: Client, is_postgresql: bool) -> _Pass:
        """It writes only after the last request, because a write locks all of an SQLite database."""
        done = _Pass()
        if is_postgresql:
            [(has_lock, _)] = execute(_LOCK, {"lock": f"{TABLE}:{self._app}", "silence": FROZEN_AFTER})
            if not has_lock:
                return done
        # With two queries, neither kind of row can crowd out the other.
        found = [*execute(_NEW, {"app": self._app}), *execute(_DUE_AGAIN, {"app": self._app, "now": _now()})]
        ends_at = time.monotonic() + PASS_SECONDS
        for rows in _requests(sorted({_StoredRow(*row) for row in found}, key=lambda row: row.id)):
            self._send(client, [row for row in rows if row.ordered_key not in done.blocked_keys], done)
            if done.failure or self._is_stopped or time.monotonic() >= ends_at:
                break
        if done.accepted:
            execute(f"DELETE FROM {TABLE} WHERE id IN ({', '.join(map(str, done.accepted))})", {})
        for id, error in done.refused.items():
            execute(_REFUSE, {"id": id, "error": str(error), "retry_at": _now() + RETRY_MILLISECONDS})
        for id in done.given_up:
            execute(_GIVE_UP, {"id": id, "error": _KEY_IS_TAKEN})
        return done

    def _send(self, client: Client, rows: list[_StoredRow], done: _Pass) -> None:
        if not rows:
            return
        try:
            answers = self._request(client, rows)
        except CampanileError as error:
            if not (isinstance(error, ApiError) and error.status == 413):
                done.failure = error
            elif len(rows) == 1:
                done.refuse(rows[0], error)
            else:
                # A proxy's limit must not hold up the smaller rows.
                self._send(client, rows[: len(rows) // 2], done)
                self._send(client, rows[len(rows) // 2 :], done)
            return
        for row, answer in zip(rows, answers, strict=True):
            if "job" in answer:
                done.accepted.append(row.id)
            elif answer["error"]["code"] in KINDS:
                done.failure = api_error(answer["error"], answer["status"])
            else:
                done.refuse(row, api_error(answer["error"], answer["status"]))

    def _request(self, client: Client, rows: list[_StoredRow]) -> Any:
        call = build_call(
            "trigger_batch",
            "POST",
            "/v1/namespaces/{}/tasks/-/trigger:batch",
            client._sender.settings.namespace,
            body=b"".join(row.line() for row in rows),
            media_type=NDJSON,
            headers={"Idempotency-TTL": KEY_TTL, APP_HEADER: self._app, "traceparent": rows[0].traceparent},
            expects=NDJSON,
        )
        # Every line has a key.
        call.is_repeatable = True
        call.reports_refusals = False
        call.timeout = REQUEST_SECONDS
        return client._sender.send(call)


def _requests(rows: list[_StoredRow]) -> Iterator[list[_StoredRow]]:
    """A request has one trace context, and one row of an ordered key: if that is refused, the next must wait."""
    request: list[_StoredRow] = []
    keys: set[str] = set()
    size = 0
    for row in rows:
        row_size = len(row.job.encode())
        is_full = len(request) == ROWS or size + row_size > REQUEST_BYTES
        if request and (is_full or row.ordered_key in keys or row.traceparent != request[0].traceparent):
            yield request
            request = []
            keys = set()
            size = 0
        request.append(row)
        size += row_size
        if row.ordered_key is not None:
            keys.add(row.ordered_key)
    if request:
        yield request


def _now() -> int:
    return time.time_ns() // 1_000_000
