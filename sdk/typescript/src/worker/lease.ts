// The lease thread's state of one attempt. This module does no I/O.
//
// The cluster counts a lease from the arrival of a heartbeat, the worker from its sending. The lease therefore expires
// on the worker first, however long the request or the response was delayed.
import type { Hold, Result } from './messages.js';

/** Near an attempt's timeout each renewal grants a shorter lease, which must not speed up heartbeats without limit. */
const MIN_BEAT_INTERVAL_MS = 250;
/** The shortest lease that a worker can ask for. */
const MIN_LEASE_MS = 1000;
/** A longer lease expires here more than a second before its end, so the cause is that heartbeats have failed. */
const MAX_LAST_LEASE_MS = 10_000;

export class Lease {
  readonly key: number;
  readonly held: { run: string; token: number };
  readonly #stopAt: BigInt64Array;
  readonly #index: number;
  renewedAt = 0;
  durationMs = 0;
  #longestMs = MIN_LEASE_MS;
  /** Whether the handler has been told to stop. */
  isStopped = false;
  /** Whether the run is returned without having started. It gets no heartbeats. */
  readonly isReturned: boolean;
  /** When the cluster reported that the worker no longer holds the run. */
  lostAt: number | undefined;
  progress: number | undefined;
  /** The latest checkpoint, until the cluster has acknowledged it. */
  checkpoint: { number: number; json: string } | undefined;
  /** Set once the handler has ended. */
  result: Result | undefined;
  /** Whether a claim has asked for a run in its place. A result that is sent again frees no second slot. */
  isRefilled = false;

  constructor(hold: Hold, index: number) {
    const { key, run, token, result } = hold.runs[index] as Hold['runs'][number];
    this.key = key;
    this.held = { run, token };
    this.result = result;
    this.isReturned = result !== undefined;
    this.#stopAt = hold.stopAt;
    this.#index = index;
  }

  get isLost(): boolean {
    return this.lostAt !== undefined;
  }

  /** A third of the lease, so that two heartbeats may fail before it expires. */
  get beatAt(): number {
    return this.renewedAt + Math.max(this.durationMs / 3, MIN_BEAT_INTERVAL_MS);
  }

  /** A little before the lease ends, because timers fire late and stopping takes time. */
  get expiresAt(): number {
    return Math.floor(this.renewedAt + this.durationMs * 0.9);
  }

  /** The cluster shortens a lease so that it ends with the attempt's timeout or the run's deadline. */
  get #endsAtTimeout(): boolean {
    return this.durationMs < Math.min(this.#longestMs * 0.9, MAX_LAST_LEASE_MS);
  }

  renew(sentAt: number, durationMs: number): void {
    this.renewedAt = sentAt;
    this.durationMs = durationMs;
    this.#longestMs = Math.max(this.#longestMs, durationMs);
    if (this.isStopped) return;
    Atomics.store(this.#stopAt, this.#index, BigInt(this.#endsAtTimeout ? -this.expiresAt : this.expiresAt));
  }

  stop(time: number): void {
    this.isStopped = true;
    if (time < this.expiresAt) Atomics.store(this.#stopAt, this.#index, 0n);
  }
}
