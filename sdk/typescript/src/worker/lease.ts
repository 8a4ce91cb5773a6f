// The lease thread's state of one attempt. This module does no I/O.
//
// The cluster counts a lease from the arrival of a heartbeat, the worker from its sending. The lease therefore expires
// on the worker first, however long the request or the response was delayed.
//
// The lease outlasts the attempt's timeout by the claim's `grace`, so the worker enforces the timeout and reports it.
import type { ClaimedRun } from '../generated/types.js';
import { now, take, TIMED_OUT, type Offer, type Progress, type Result, type Verdict } from './messages.js';

/** Near the end of an attempt's time each renewal grants a shorter lease, which must not speed up heartbeats without limit. */
const MIN_BEAT_INTERVAL_MS = 250;
/** The shortest lease that a worker can ask for. */
const MIN_LEASE_MS = 1000;
/** A longer lease expires here more than a second before its end, so the cause is that heartbeats have failed. */
const MAX_LAST_LEASE_MS = 10_000;
/** A call with heartbeats gets at least this time. */
const MIN_BEAT_TIMEOUT_MS = 500;
/** How long after its lease a result is still resent, except in a drain. A new leader renews expired leases. */
const LATE_RESULT_MS = 60_000;

export class Lease {
  readonly key: number;
  readonly held: { run: string; token: number };
  readonly task: string;
  readonly #cells: Offer['cells'];
  readonly #index: number;
  /** Until its claim or a heartbeat confirms the run, it may not start, and its lease is not renewed. */
  isConfirmed = false;
  renewedAt: number;
  durationMs: number;
  /** When to decline the run, unless the main thread has given it a slot. */
  takeBackAt = Infinity;
  timesOutAt = Infinity;
  /** Whether the handler had not ended when its timeout was reported. */
  isHung = false;
  isBeatRequested = false;
  #longestMs = MIN_LEASE_MS;
  /** Whether the handler has been told to stop. */
  isStopped = false;
  /** When the cluster reported that the worker no longer holds the run. */
  lostAt: number | undefined;
  /** The change of progress that is not known to be stored. */
  progress: Progress | undefined;
  /** The latest checkpoint, until the cluster has acknowledged it. */
  checkpoint: { number: number; json: string } | undefined;
  /** Set once the handler has ended, or is hung. */
  result: Result | undefined;
  /** Whether a claim may carry its result. A result that is sent again frees no second slot. */
  mayRefill = true;
  /** When its result may be sent: never while a call has it. */
  reportAt = 0;
  /** Whether the run was cancelled with a grace period, whose end is no timeout. */
  hasGrace = false;
  /** Why a failure has replaced the handler's result. */
  problem: string | undefined;
  /** What the main thread must know to report the attempt's end. A success has none. */
  verdict: Verdict | undefined;

  constructor(
    key: number,
    { run, token, task }: ClaimedRun,
    cells: Offer['cells'],
    index: number,
    time: number,
    beatWithinMs: number,
  ) {
    this.key = key;
    this.held = { run, token };
    this.task = task;
    this.#cells = cells;
    this.#index = index;
    this.renewedAt = time;
    this.durationMs = beatWithinMs;
  }

  get isLost(): boolean {
    return this.lostAt !== undefined;
  }

  get givesBack(): boolean {
    return this.result?.result === 'release' || this.result?.result === 'decline';
  }

  /** Usually after a third of the lease, so that two heartbeats may fail before it expires. */
  get beatAt(): number {
    if (this.checkpoint || this.isBeatRequested) return 0;
    return this.renewedAt + Math.max(this.durationMs / 3, MIN_BEAT_INTERVAL_MS);
  }

  /** Leaves time for three unresponsive nodes in what remains of the lease when a heartbeat is due. */
  get beatTimeoutMs(): number {
    return Math.max(this.durationMs / (this.isConfirmed ? 6 : 3), MIN_BEAT_TIMEOUT_MS);
  }

  /** A little before the lease ends, because timers fire late and stopping takes time. */
  get expiresAt(): number {
    return Math.floor(this.renewedAt + this.durationMs * 0.9);
  }

  /** When the handler must be told to stop. */
  get stopsAt(): number {
    return Math.min(this.expiresAt, this.timesOutAt);
  }

  /** The cluster shortens a lease so that it ends with the grace after the timeout, or with the run's deadline. */
  get #endsAtTimeout(): boolean {
    return this.durationMs < Math.min(this.#longestMs * 0.9, MAX_LAST_LEASE_MS);
  }

  /** Returns whether it is too late to send a result again. */
  isOverdue(isDraining: boolean): boolean {
    return now() >= this.expiresAt + (isDraining ? 0 : LATE_RESULT_MS);
  }

  /** Takes the lease that the claim has granted, unless less than half of the worker's `leaseMs` is left of it. */
  confirmUntil(end: number, leaseMs: number): void {
    const leftMs = end - this.renewedAt;
    if (leftMs >= Math.max(leaseMs / 2, MIN_LEASE_MS)) this.renew(this.renewedAt, leftMs);
  }

  /** Declines the run. Returns false if the main thread has taken it. */
  takeBack(): boolean {
    this.takeBackAt = Infinity;
    if (!take(this.#cells, this.#index)) return false;
    this.result = { result: 'decline' };
    this.mayRefill = false;
    return true;
  }

  renew(sentAt: number, durationMs: number): void {
    this.isConfirmed = true;
    this.renewedAt = sentAt;
    this.durationMs = durationMs;
    this.#longestMs = Math.max(this.#longestMs, durationMs);
    if (this.isStopped) return;
    const isTimeout = this.stopsAt === this.timesOutAt || this.#endsAtTimeout;
    Atomics.store(this.#cells, this.#index, BigInt(isTimeout ? -this.stopsAt : this.stopsAt));
  }

  addProgress({ fraction, json }: Progress): void {
    this.progress = { fraction, json: json ?? this.progress?.json };
  }

  /** Stops sending a change of progress. A newer one stays pending. */
  settleProgress(sent: Progress | undefined): void {
    if (this.progress === sent) this.progress = undefined;
  }

  /** Takes the handler's result, unless the attempt has timed out. */
  finish(result: Result): void {
    if (this.isHung) return;
    if (now() < this.timesOutAt || result.result === 'decline') this.result = result;
    else this.#timeOut(result.result === 'fail' ? result : {});
  }

  /** Reports the timeout without waiting for the handler any longer. */
  giveUpHung(): void {
    this.isHung = true;
    this.mayRefill = false;
    this.#timeOut({});
  }

  #timeOut({ stack, output_tail }: { stack?: string; output_tail?: string }): void {
    this.result = { result: 'fail', failure: 'unknown', error: TIMED_OUT, retry: 'timed_out', stack, output_tail };
    this.problem = TIMED_OUT;
  }

  /** Notes that the cluster has taken the result, which has left the run in this state. */
  accept(state: string | null | undefined): void {
    const isDead = state === 'failed' || state === 'timed_out';
    this.verdict = isDead || this.problem ? { run: isDead ? 'dead' : undefined, problem: this.problem } : undefined;
  }

  /** Notes that the worker no longer holds the run. Before the lease expires, the cause is a cancellation. */
  lose(hasRunEnded: boolean): void {
    if (this.isLost) return;
    this.lostAt = now();
    if (!this.isConfirmed || this.hasGrace || this.lostAt < this.expiresAt) return;
    const problem = this.#endsAtTimeout ? TIMED_OUT : 'the lease has expired';
    this.verdict = { run: hasRunEnded ? 'dead' : 'expired', problem };
  }

  /** Notes that the cluster will not take the result. A refused release is no error: the run is gone either way. */
  refuse(reason: string): void {
    if (!this.givesBack && !this.isStopped) this.verdict ??= { problem: `its result was refused: ${reason}` };
  }

  /** Notes that no node has answered in time. One may have taken the result all the same. */
  expireUnanswered(): void {
    const run = this.result?.result === 'fail' && !this.result.unreadable && !this.hasGrace ? 'expired' : undefined;
    this.verdict = { run, problem: 'its result was not reported in time' };
  }

  stop(time: number): void {
    this.isStopped = true;
    if (time < this.stopsAt) Atomics.store(this.#cells, this.#index, 0n);
  }
}
