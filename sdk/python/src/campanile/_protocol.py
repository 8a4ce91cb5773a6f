"""The worker protocol: claims and heartbeats, one call of each kind at a time, and the end of each attempt.

It runs on the heartbeat thread's own event loop. It must never start a run that no claim or heartbeat has confirmed,
report a run whose handler still runs and is not hung, run two attempts of one run at once, or stop because the cluster
is unreachable. Nor may it abandon a claim with `confirm`, whose runs would lose an attempt.
"""

import asyncio
import logging
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sized
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ._ahead import LONGEST_WAIT, Slots, Work
from ._attempt import INTERRUPT_DELAY, SHORTEST_LEASE, Attempt, Completion, run_item
from ._call import Call, build_call, random_key
from ._completion import DECLINE, RELEASE, UNHANDLED, release, timeout_completion
from ._completion_sender import CompletionSender, completion_items, mark_reporting
from ._encode import encode_json
from ._errors import REJECTED_BODY, CampanileError
from ._executor import Executor, Runner
from ._handlers import Handler, Handlers, keys_of
from ._heartbeat import HeartbeatItem, heartbeat_items
from ._hung import HungHandlers
from ._log import log
from ._log_sender import LogSender
from ._reports import Reports
from ._sender import AsyncSender
from ._threads import GreenletPool, ThreadPool
from ._times import duration, seconds
from ._turns import Turns
from .types import BeatenRun, Claimed, ClaimedRun, ClaimRequest, CompletedRun

CLAIM_RUNS = 1000
"""The cluster's limit for `max` and `ahead` together."""
CLAIM_WAIT = 20.0
SHORT_CLAIM_WAIT = 1.0
"""While a queue may be missing: a waiting claim does not notice its creation."""
RETRY_DELAY = 1.0
HEARTBEAT_RETRY_DELAY = 0.25
MIN_HEARTBEAT_TIMEOUT = 0.5
PROGRESS_INTERVAL = 1.0
BUSY_TICK = 0.05
IDLE_TICK = 0.2
BACKLOG_CLAIMS = 2
"""After this many claims in a row that filled every slot, the next claim carries the completions that free slots."""
GATHER_DELAY = 0.002
"""How long that claim waits for the handlers that still run."""
CARRY_WAIT = 0.05
"""How long it waits for runs, if it has `confirm`. The answers to its completions wait too."""
CARRY_TIMEOUT = 2.0
"""How long a claim without a response may hold back the completions that it carries."""
VERDICT_WAIT = 3.0
"""How long after its lease an attempt keeps its slot, to hear whether its timeout has ended the run."""
CONTACT_SECONDS = 45.0
"""How long a response shows that the cluster is reachable. A claim or a heartbeat ends at least every 20 s."""


@dataclass
class Control:
    """How other threads and signal handlers stop and observe the protocol. It is polled, so they need no lock."""

    drain_until: float | None = None
    is_aborted: bool = False
    ticked_at: float = math.inf
    connected_until: float = -math.inf
    has_handlers: bool = True
    """False while no process of a pool can import them."""
    running: Sized = ()
    running_at_drain: int = 0

    def drain(self, until: float) -> None:
        if self.drain_until is None:
            # Jobs may end before the protocol notices the drain.
            self.running_at_drain = len(self.running)
        self.drain_until = until


class Protocol:
    def __init__(
        self,
        sender: AsyncSender,
        claim: ClaimRequest,
        control: Control,
        handler_loop: asyncio.AbstractEventLoop,
        pool: ThreadPool | GreenletPool,
        handlers: Handlers,
        hung: HungHandlers,
        turns: Turns,
    ) -> None:
        self._sender = sender
        self._claim = claim
        self._turns = turns
        claim["queues"] = turns.order()
        self._concurrency = claim["max"]
        self._control = control
        self._loop = asyncio.get_running_loop()
        self._handler_loop = handler_loop
        self._executor: Runner = Executor(handler_loop, pool.submit, handlers, self._post_exit)
        self._handlers = handlers
        self._hung = hung
        self._logs = LogSender(sender.settings, claim["worker"], self._announce_completions)
        self._attempts: dict[tuple[str, int], Attempt] = {}
        """All that the worker holds."""
        self._completions = CompletionSender(self, self._attempts, self._logs, sender.settings)
        self._executing: dict[str, Attempt] = {}
        """Those that wait for a slot, or whose handler has not ended, by run."""
        self._slots = Slots(self._size, lambda: not (self.is_draining or control.is_aborted or hung.stall))
        control.running = self._slots.taken
        self._exits: deque[tuple[Attempt, Completion]] = deque()
        self._has_posted_exits = False
        self._slot_freed = asyncio.Event()
        self._heartbeat_due = asyncio.Event()
        self._progress_at = -math.inf
        """When a heartbeat may carry progress again."""
        self._reports = Reports(pool.submit, self._slot_freed.set)
        self._gathered = asyncio.Event()
        self._claim_id = random_key()
        self._claimed_at = -math.inf
        """When the last claim was sent."""
        self._unanswered: dict[str, object] = {}
        """The first claim with the current id, once it is sent."""
        self._is_confirming = False
        self._full_claims = 0
        self._got_runs_ahead = False
        self.will_carry = False
        """The next claim waits for completions to carry."""
        self._refused: set[str] | None = None
        self._last_errors: dict[str, str] = {}
        self._last_unhandled: deque[str] = deque(maxlen=100)
        self._draining_since = math.inf

    @property
    def is_draining(self) -> bool:
        return self._control.drain_until is not None

    def _size(self) -> int:
        """The number of slots."""
        return self._concurrency

    async def run(self) -> None:
        """Returns when the drain is complete, or at once after an abort. Raises if hung handlers stall it."""
        claims = asyncio.create_task(self._repeat("claim", self._claim_runs, RETRY_DELAY))
        tasks = [
            claims,
            asyncio.create_task(self._repeat("heartbeat", self._send_heartbeat, HEARTBEAT_RETRY_DELAY)),
            asyncio.create_task(self._repeat("log request", self._logs.send, RETRY_DELAY)),
        ]
        self._completions.start()
        try:
            while not self._control.is_aborted and self._handler_loop.is_running():
                self._control.ticked_at = time.monotonic()
                if self._control.drain_until is not None and not self._is_confirming:
                    claims.cancel()
                    if self._draining_since == math.inf:
                        self._draining_since = time.monotonic()
                        log.info("the worker drains; running jobs: %d", self._control.running_at_drain)
                        tasks.append(asyncio.create_task(self._decline_unanswered()))
                    if not self._attempts and not self._reports.is_writing and not self._unanswered:
                        await self._logs.flush()
                        break
                self._check_deadlines()
                self._check_hung_handlers()
                self._check_waiting()
                await asyncio.sleep(BUSY_TICK if self._attempts or self._draining_since < math.inf else IDLE_TICK)
        finally:
            for attempt in self._attempts.values():
                attempt.lose("the worker has stopped")
                self._executor.interrupt(attempt)
                if attempt.failed_with:
                    self._reports.dropped(attempt, "the worker has stopped")
            self._check_waiting()
            tasks += self._completions.tasks
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await self._sender.close()
            await self._logs.close()
            self._reports.write()

    async def _repeat(self, kind: str, step: Callable[[], Awaitable[None]], retry_delay: float) -> None:
        while True:
            try:
                await step()
                self.note_call(kind, None)
            except Exception as error:
                self.note_call(kind, error)
                await asyncio.sleep(retry_delay)

    def note_call(self, kind: str, error: Exception | None) -> None:
        """Logs a failure, unless it repeats the previous one."""
        if error is None:
            self._last_errors.pop(kind, None)
            return
        self._completions.is_healthy = False
        is_expected = isinstance(error, CampanileError)
        cause = getattr(error, "code", None) or type(error).__name__
        if kind in ("claim", "heartbeat"):
            self._control.connected_until = time.monotonic() + CONTACT_SECONDS if cause == "queue_not_found" else 0
        if self._last_errors.get(kind) != cause:
            self._last_errors[kind] = cause
            log.warning("a %s failed, and the worker keeps trying: %s", kind, error, exc_info=not is_expected)

    def _check_deadlines(self) -> None:
        now = time.monotonic()
        drain_until = self._control.drain_until
        self._completions.check_silence(now)
        for attempt in list(self._attempts.values()):
            has_progress = now >= self._progress_at and attempt.new_progress and not attempt.completion
            if (now >= attempt.heartbeat_at or has_progress) and attempt.is_confirmed and not attempt.is_lost:
                self._heartbeat_due.set()
            if drain_until is not None and now >= drain_until and not attempt.is_overdue:
                attempt.is_overdue = True
                attempt.cancel("the worker is shutting down")
            if attempt.is_cancelled():
                if attempt.is_expired or attempt.has_overrun:
                    attempt.refuse_checkpoints()
                    self._announce_completions()
                if now >= attempt.interrupt_at:
                    attempt.interrupt_at = math.inf
                    self._executor.interrupt(attempt)
                if now >= attempt.verdict_until:
                    self.drop(attempt, attempt.cancel_reason)

    def _check_hung_handlers(self) -> None:
        was_stalled = self._hung.stall
        for attempt in list(self._attempts.values()):
            if self._executing.get(attempt.run["run"]) is attempt and self._hung.check(attempt, self._draining_since):
                self._executor.interrupt(attempt)
                self._hung.update_stall()
                self._executor.start(self._slots.release(attempt))
                if attempt.is_lost:
                    self._remove(attempt)
                else:
                    attempt.completion = _note_failure(attempt, timeout_completion(attempt))
                    self._announce_completions()
        self._hung.update_stall()
        if was_stalled and not self._hung.stall:
            self._slot_freed.set()
        if self._hung.has_stalled_for_good():
            # Only plain handlers can end while the event loop is blocked.
            is_blocked = self._hung.blocker() is not None
            if not any(
                not is_blocked or one.completion or (one.thread and not one.task) for one in self._attempts.values()
            ):
                log.error("the worker stops: %s", self._hung.stall)
                raise RuntimeError(f"the worker cannot continue: {self._hung.stall}")

    def _call(self, operation: str, path: str, body: bytes, wait: float = 0, timeout: float = 0) -> Call:
        namespace = self._sender.settings.namespace
        call = build_call(operation, "POST", "/v1/namespaces/{}/" + path, namespace, body=body, expects=("runs",))
        # A claim has an id.
        call.is_repeatable = True
        call.wait = wait
        call.timeout = timeout
        return call

    async def post_items(self, operation: str, path: str, items: list[bytes], timeout: float) -> list[Any]:
        body = b'{"worker":%b,"runs":[%b]}' % (encode_json(self._claim["worker"]), b",".join(items))
        sent_at = time.monotonic()
        results: list[Any] = (await self._sender.send(self._call(operation, path, body, timeout=timeout)))["runs"]
        if operation == "complete":
            # It takes as long as a claim that does not wait, which the worker may not have sent yet.
            self._slots.note_claim(time.monotonic() - sent_at)
        self._control.connected_until = time.monotonic() + CONTACT_SECONDS
        return results

    async def _wait_for_slots(self) -> tuple[list[Attempt], int, int]:
        """Returns when the worker may claim, with the attempts whose completions the claim carries, and its room."""
        has_backlog = self._full_claims >= BACKLOG_CLAIMS
        if (has_backlog or self._may_confirm()) and not self._has_gathered():
            # Otherwise the slots split into groups that take turns, each with requests of its own.
            timer = self._loop.call_later(GATHER_DELAY, self._gathered.set)
            await self._wait(self._gathered, will_carry=True)
            timer.cancel()
        while True:
            may_claim = not self._hung.stall and self._control.drain_until is None and not self._reports.is_full
            carries = may_claim and (has_backlog or self._may_confirm())
            carried = [one for one in self._completions.next_batch() if one.may_be_carried] if carries else []
            free, ahead = self._room(carried)
            # An unanswered claim may have got runs, which must not wait for a slot without the worker knowing.
            if may_claim and (free or (ahead and carried) or "ahead" in self._unanswered):
                return carried, free, ahead
            await self._wait(self._slot_freed, will_carry=carries and not carried)

    def _may_confirm(self) -> bool:
        return self._completions.is_healthy and not self._unanswered

    def _has_gathered(self) -> bool:
        return not self._executing or self._slots.is_running_low()

    def _room(self, carried: list[Attempt]) -> tuple[int, int]:
        free, ahead = self._slots.room(len(self._attempts) - len(carried))
        return free, min(ahead, CLAIM_RUNS - free) if self._may_confirm() else 0

    async def _wait(self, event: asyncio.Event, will_carry: bool) -> None:
        self.will_carry = will_carry
        if not will_carry:
            self._completions.ready.set()
        event.clear()
        try:
            await event.wait()
        except asyncio.CancelledError:
            self._completions.ready.set()
            raise
        finally:
            self.will_carry = False

    async def _claim_runs(self) -> None:
        carried, free, ahead = await self._wait_for_slots()
        started_at = self._claimed_at = time.monotonic()
        confirms = self._may_confirm()
        # While runs wait in the worker, claims follow each other without a pause, and carry all completions.
        is_streaming = confirms and bool(carried) and (not free or self._got_runs_ahead)
        if carried or not free:
            wait = CARRY_WAIT if confirms and not is_streaming else 0
        else:
            wait = CLAIM_WAIT if self._refused == set() else SHORT_CLAIM_WAIT
        request = {**self._claim, **self._handlers.claim_fields()}
        request.update(claim_id=self._claim_id, max=free, wait=duration(wait))
        self._handlers.gets_journals = "durable" in request
        if confirms:
            request["confirm"] = True
        if ahead or not free:
            # Without `confirm` and `max`, a repeat gets only the runs of its first request.
            request["ahead"] = ahead or 1
        self._unanswered = self._unanswered or request
        # Completions that the claim does not carry need not wait.
        self._completions.ready.set()
        full_claims = self._full_claims
        self._full_claims = 0
        # A drain does not abandon a claim that carries completions.
        self._is_confirming = bool(carried)
        self._got_runs_ahead = False
        try:
            if carried:
                claimed = await self._claim_with(carried, request, is_streaming)
            else:
                claimed = await self._claim_alone(request, wait)
            if not claimed:
                self._completions.is_healthy = False
                return
            self._control.connected_until = time.monotonic() + CONTACT_SECONDS
            self._is_confirming = True
            if not wait:
                self._slots.note_claim(time.monotonic() - started_at)
            self._cancel_waiting(claimed)
            if claimed["runs"]:
                await self._accept(claimed)
        finally:
            self._is_confirming = False
        self._got_runs_ahead = len(claimed["runs"]) > free
        if len(claimed["runs"]) >= max(free, 1):
            self._full_claims = full_claims + 1
        # After an error the id stays, so that the repeated claim gets the same runs.
        self._claim_id = random_key()
        self._turns.charge(len(claimed["runs"]))
        self._claim["queues"] = self._turns.order()
        self._unanswered = {}

        for refused in claimed.get("refused", ()):
            if refused["queue"] not in (self._refused or ()):
                log.warning("cannot claim from the queue %s yet: %s", refused["queue"], refused["detail"])
        self._refused = {refused["queue"] for refused in claimed.get("refused", ())}
        if claimed.get("order") == "drain":
            self._obey_drain()
        if claimed.get("cancelled"):
            # The heartbeat's response says whether the runs have a grace period.
            self._heartbeat_due.set()
        elif not claimed["runs"] and not carried and free:
            await asyncio.sleep(started_at + RETRY_DELAY - time.monotonic())

    async def _decline_unanswered(self) -> None:
        """Repeats the claim that a drain has ended. It may have got runs, or a proxy may keep it open."""
        request = {**self._unanswered, "max": 1, "wait": duration(0)}
        has_confirmed = request.pop("confirm", False)
        request.pop("ahead", None)
        try:
            if self._unanswered:
                call = self._call("claim", "claims", encode_json(request), timeout=CARRY_TIMEOUT)
                await self._accept(await self._sender.send(call))
        except CampanileError as error:
            # Without `confirm`, the cluster takes the runs back by itself.
            if has_confirmed:
                log.warning("if the last claim got runs, they lose an attempt: %s", error)
        finally:
            self._unanswered = {}

    def _obey_drain(self) -> None:
        if self._control.drain_until is None:
            self._control.drain(math.inf)

    async def _claim_alone(self, request: dict[str, object], wait: float) -> Claimed:
        try:
            claimed: Claimed = await self._sender.send(self._call("claim", "claims", encode_json(request), wait))
            return claimed
        except CampanileError:
            self._refused = self._refused or None
            raise

    async def _claim_with(self, carried: list[Attempt], request: dict[str, object], holds: bool) -> Claimed | None:
        """Claims, and reports completions. After a failure, separate calls repeat both parts.

        If it `holds`, the completions that follow wait for the next claim.
        """
        timeout = min(self._sender.settings.timeout, CARRY_TIMEOUT)
        body = b'%b,"completions":[%b]}' % (encode_json(request)[:-1], b",".join(completion_items(carried)))
        mark_reporting(carried, True)
        self.will_carry = holds
        try:
            claimed: Claimed = await self._sender.send_once(self._call("claim", "claims", body, timeout=timeout))
            for attempt, result in zip(carried, claimed.get("completions", ()), strict=False):
                self._completions.take_answer(attempt, result)
            return claimed
        except CampanileError:
            return None
        finally:
            mark_reporting(carried, False)
            self.will_carry = False
            self._completions.ready.set()

    async def _accept(self, claimed: Claimed) -> None:
        """Starts the runs that the worker can do now, and returns the others."""
        work = []
        for run in claimed["runs"]:
            if (run["run"], run["token"]) in self._attempts:
                continue
            if self._control.drain_until is not None:
                self._give_back(run, claimed, DECLINE)
            elif earlier := self._executing.get(run["run"]):
                earlier.lose("the run has a later attempt")
                self._give_back(run, claimed, release(5 if earlier in self._hung.attempts else 1))
            elif handler := self._handlers.find(run):
                if "workflow" in run:
                    self._handlers.check_step(run)
                work.append((run, handler))
            else:
                owner = f" of the app {run['app']!r}" if self._handlers.is_of_other_app(run) else ""
                if (what := f"{keys_of(run)[0]}{owner}") not in self._last_unhandled:
                    self._last_unhandled.append(what)
                    log.warning("the worker has no handler for %s, and leaves its runs to other workers", what)
                self._give_back(run, claimed, UNHANDLED)
        if work:
            self._admit(await self._confirm(work, seconds(claimed["beat_within"])), _timeouts_of(claimed))

    def _give_back(self, run: ClaimedRun, claimed: Claimed, completion: Completion) -> None:
        # The cluster does not take back a confirmed run, and a repeated claim does not say which those are.
        held_for = run["expires_in"] if "confirm" in self._unanswered else claimed["beat_within"]
        attempt = Attempt(run, time.monotonic(), seconds(held_for), self._request_heartbeat)
        attempt.is_confirmed = False
        attempt.completion = completion
        self._attempts[run["run"], run["token"]] = attempt
        self._announce_completions()

    async def _confirm(self, work: list[tuple[ClaimedRun, Handler]], beat_within: float) -> Work:
        """Returns the runs that may start. Sends a heartbeat if the claim does not suffice."""
        if all(run.get("confirmed") for run, _ in work):
            now = time.monotonic()
            left = self._claimed_at + min(seconds(run["expires_in"]) for run, _ in work) - now
            if left >= max(seconds(self._claim["lease"]) / 2, SHORTEST_LEASE):
                return [
                    (Attempt(run, now, left, self._request_heartbeat, self._logs.post), handler)
                    for run, handler in work
                ]
        items = [run_item(run) for run, _ in work]
        give_up_at = time.monotonic() + seconds(self._claim["lease"])
        while True:
            sent_at = time.monotonic()
            try:
                # Leave time for three unresponsive nodes before the cluster takes the runs back.
                results = await self.post_items("beat", "heartbeats", items, beat_within / 3)
                break
            except CampanileError as error:
                if sent_at >= give_up_at:
                    raise
                # The heartbeat may have confirmed the runs although its response was lost.
                self.note_call("claim", error)
                await asyncio.sleep(HEARTBEAT_RETRY_DELAY)
        return [
            (Attempt(run, sent_at, seconds(result["expires_in"]), self._request_heartbeat, self._logs.post), handler)
            for (run, handler), result in zip(work, results, strict=True)
            if result["state"] == "ok"
        ]

    def _admit(self, confirmed: Work, timeouts: dict[str, float]) -> None:
        for attempt, _ in confirmed:
            attempt.start_timeout(timeouts.get(attempt.run["run"]) or math.inf)
            self._attempts[attempt.run["run"], attempt.run["token"]] = self._executing[attempt.run["run"]] = attempt
        self._executor.start(self._slots.add(confirmed))
        if self._slots.waiting:
            self._loop.call_later(LONGEST_WAIT, self._check_waiting)

    def _check_waiting(self) -> None:
        """Declines the waiting runs that must no longer start, and starts those that have a slot."""
        declined = self._slots.remove_declined()
        self._executor.start(self._slots.add([]))
        for attempt in declined:
            del self._executing[attempt.run["run"]]
            attempt.ended_at = time.monotonic()
            if attempt.is_lost:
                self._remove(attempt)
            else:
                attempt.completion = DECLINE
        if declined:
            self._on_ended()

    def _cancel_waiting(self, claimed: Claimed) -> None:
        """A running handler hears of its cancellation from a heartbeat, but a waiting run need not wait for that."""
        if cancelled := {(held["run"], held["token"]) for held in claimed.get("cancelled", ())}:
            self._slots.cancel(cancelled)
            self._check_waiting()

    def _request_heartbeat(self) -> None:
        self._loop.call_soon_threadsafe(self._heartbeat_due.set)

    async def _send_heartbeat(self) -> None:
        await self._heartbeat_due.wait()
        attempts = [attempt for attempt in self._attempts.values() if attempt.is_confirmed and not attempt.is_lost]
        if not attempts:
            self._heartbeat_due.clear()
            return
        items, has_more = heartbeat_items(attempts, time.monotonic() >= self._progress_at)
        # Leave time for three unresponsive nodes in the remaining two thirds of the lease.
        timeout = max(min(attempt.lease for attempt in attempts) / 6, MIN_HEARTBEAT_TIMEOUT)
        sent_at = time.monotonic()
        self._heartbeat_due.clear()
        for attempt in attempts:
            attempt.heartbeat_at = sent_at + timeout
        has_all_progress = any(item.progress for item in items) and not has_more
        progress_at = sent_at + PROGRESS_INTERVAL if has_all_progress else self._progress_at
        self._progress_at = math.inf
        try:
            results = await self.post_items("beat", "heartbeats", [item.encoded for item in items], timeout)
        except CampanileError as error:
            if error.status in REJECTED_BODY:
                for item in items:
                    item.settle(error)
            self._heartbeat_due.set()
            raise
        finally:
            self._progress_at = progress_at
        for item, result in zip(items, results, strict=True):
            self._on_heartbeat(item, result, sent_at)
        self._check_waiting()
        self._announce_completions()
        if refusals := [result for result in results if result["state"] == "refused"]:
            self._heartbeat_due.set()
            raise CampanileError(f"the lease of run {refusals[0]['run']} was not renewed: {refusals[0].get('reason')}")
        if any(attempt.checkpoints for attempt in attempts):
            self._heartbeat_due.set()

    def _on_heartbeat(self, item: HeartbeatItem, result: BeatenRun, sent_at: float) -> None:
        attempt = item.attempt
        state = result["state"]
        reason = result.get("reason")
        expires_in = result.get("expires_in")
        if state == "refused":
            return
        if state == "lost" or not expires_in:
            return self._on_lost(attempt, reason or "the worker has lost the lease", has_ended_run=state == "cancel")
        lease = seconds(expires_in)
        is_last_lease = lease < attempt.lease
        attempt.renew(sent_at, lease)
        if state == "cancel":
            # The handler has the grace period, which ends with the last lease. It must have stopped by then.
            attempt.has_grace = True
            interrupt_in = max(lease - INTERRUPT_DELAY, lease / 2) if is_last_lease else math.inf
            if result.get("stop_now"):
                interrupt_in = min(interrupt_in, INTERRUPT_DELAY)
            attempt.cancel(reason or "the run was cancelled", interrupt_in)
        item.settle(str(reason) if result.get("code") else None)

    def _on_lost(self, attempt: Attempt, reason: str, has_ended_run: bool) -> None:
        if attempt.is_lost:
            return
        # This names a timeout that the last tick has not seen.
        attempt.is_cancelled()
        # The answer has no field that tells a run that has failed from one that was cancelled.
        attempt.is_dead = has_ended_run and (attempt.has_timed_out or attempt.has_expired_as_last)
        attempt.lose(reason)
        # A pending completion is still sent, because its response says whether it came too late.
        if attempt.verdict_until < math.inf:
            self.drop(attempt, attempt.cancel_reason)
        elif attempt.ended_at == math.inf and attempt not in self._hung.attempts:
            self._reports.lost(attempt)

    def _post_exit(self, attempt: Attempt, completion: Completion) -> Work:
        """Called on a handler's thread. Exits that follow each other closely share one wake-up."""
        following = self._slots.release(attempt)
        self._exits.append((attempt, completion))
        if not self._has_posted_exits:
            self._has_posted_exits = True
            # After an abort, the loop is closed.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._collect_exits)
        return following

    def _collect_exits(self) -> None:
        self._has_posted_exits = False
        logs_jobs = log.isEnabledFor(logging.DEBUG)
        while self._exits:
            attempt, completion = self._exits.popleft()
            del self._executing[attempt.run["run"]]
            attempt.ended_at = time.monotonic()
            # The task's context refers to the attempt, and that cycle would leave both to the garbage collector.
            attempt.task = None
            if logs_jobs:
                log.debug(
                    "%s ended after %.3f s: %s", attempt, attempt.ended_at - attempt.started_at, completion.result
                )
            if attempt.has_overrun:
                completion = timeout_completion(attempt, completion)
            if completion.result == "fail":
                completion = _note_failure(attempt, completion)
            if attempt.log:
                self._logs.end(attempt, attempt.log)
            if attempt in self._hung.attempts:
                self._hung.attempts.remove(attempt)
                self._reports.dropped(attempt, "its handler was hung, and has ended now")
                continue
            if attempt.has_overrun and not attempt.is_lost:
                attempt.completion = completion
            # A handler that knew of its cancellation may have returned with its work half done.
            elif attempt.is_lost or (attempt.has_noticed and attempt.is_expired):
                # Heartbeats would renew a lease that has not reached its limit.
                self._give_up(attempt, attempt.cancel_reason, may_ask=attempt.has_timed_out)
            elif attempt.has_noticed and attempt.is_overdue:
                attempt.completion = RELEASE
                if not attempt.error:
                    attempt.failed_with = None
            else:
                attempt.completion = completion
        self._on_ended()

    def _on_ended(self) -> None:
        if self._has_gathered():
            self._gathered.set()
        self._announce_completions()

    def _announce_completions(self) -> None:
        (self._slot_freed if self.will_carry else self._completions.ready).set()

    def on_answer(self, attempt: Attempt, answer: CompletedRun) -> None:
        """Ends an attempt whose completion a node has accepted or refused."""
        if answer["status"] == 200:
            if answer.get("state") != "succeeded" or attempt.on_accepted:
                self._reports.accepted(attempt, answer.get("state"))
            if untaken := answer.get("untaken_messages"):
                self._reports.untaken(attempt, untaken)
            self._remove(attempt)
        elif attempt.completion and attempt.completion.result == "decline":
            self._remove(attempt)
        else:
            is_late = answer.get("code") == "lease_lost" and attempt.is_confirmed and attempt.is_expired
            self._give_up(attempt, attempt.cancel_reason if is_late else answer.get("detail"), may_ask=is_late)

    def _give_up(self, attempt: Attempt, reason: str | None, may_ask: bool) -> None:
        """Drops the result. With `may_ask`, it first waits for the heartbeat that says what has become of the run."""
        if attempt.is_lost or not may_ask:
            return self.drop(attempt, reason)
        attempt.completion = None
        attempt.verdict_until = max(time.monotonic(), attempt.expires_at + attempt.lease * 0.1) + VERDICT_WAIT

    def drop(self, attempt: Attempt, reason: str | None) -> None:
        self._reports.dropped(attempt, reason)
        self._remove(attempt)

    def _remove(self, attempt: Attempt) -> None:
        attempt.refuse_checkpoints()
        # Answers to requests that are still in flight find nothing to do.
        attempt.completion = None
        attempt.verdict_until = math.inf
        del self._attempts[attempt.run["run"], attempt.run["token"]]
        self._slot_freed.set()


def _timeouts_of(claimed: Claimed) -> dict[str, float]:
    """In seconds, by run."""
    granted = zip(claimed["runs"], claimed.get("timeouts", ()), strict=False)
    return {run["run"]: seconds(timeout) for run, timeout in granted}


def _note_failure(attempt: Attempt, failure: Completion) -> Completion:
    """Keeps the failure for the worker's own log, and returns it with the end of the attempt's log."""
    attempt.failed_with = failure
    return failure.adding(output_tail=attempt.log.tail) if attempt.log else failure
