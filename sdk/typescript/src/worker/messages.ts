// What the worker's main thread and its lease thread share. An attempt is identified by its key.
import type { ClaimRequest } from '../generated/inputs.js';
import type { Claimed, LogLine } from '../generated/types.js';
import type { Settings } from '../http/settings.js';
import type { Weights } from './rotation.js';

export interface ThreadData {
  /** Without `token` if that is a function, which only the main thread can call. */
  settings: Settings;
  hasTokenFunction: boolean;
  worker: string;
  queues: readonly string[];
  weights: Weights | undefined;
  leaseMs: number;
  hungAfterMs: number;
  /** Its one cell is 1 while the main thread has more handlers to start. */
  isStarting: Int32Array;
  /** Its one cell has the size of the `Lines` that the lease thread has not read. */
  logBacklog: Int32Array;
}

/** How an attempt ended. `output` is JSON text. */
export type Result =
  | { result: 'succeed'; output?: string }
  | { result: 'fail'; error: string; retry: string; stack?: string; output_tail?: string; unreadable?: true }
  | { result: 'release'; delay?: string }
  | { result: 'decline'; unhandled?: true };

/** Returns a run without a handler to a cluster that does not know `unhandled`. */
export const RELEASE_UNHANDLED: Result = { result: 'release', delay: '5s' };

/**
 * Takes over claimed runs. The lease thread writes each one's `stopAt`: when its work must stop, on `now`'s clock. The
 * time is negated if the cause is the attempt's timeout.
 */
export interface Hold {
  type: 'hold';
  /** A run that has a `result` already is returned without a heartbeat, so that it does not count as started. */
  runs: { key: number; run: string; token: number; result?: Result }[];
  stopAt: BigInt64Array;
  beatWithinMs: number;
  /** Set while the queues seem to have more runs. Results then go with this claim, which fills their slots again. */
  refill: ClaimRequest | undefined;
}

/** A claim that went with results, and its response. */
export interface Refilled {
  request: ClaimRequest;
  claimed: Claimed;
}

/** The next lines of an attempt's log. */
export interface Lines {
  type: 'lines';
  key: number;
  run: string;
  token: number;
  lines: LogLine[];
  size: number;
}

export type ToThread =
  | Hold
  | Lines
  /** The worker is about to stop. The answer is `flushed`. */
  | { type: 'flush' }
  | { type: 'finish'; key: number; result: Result }
  | { type: 'progress'; key: number; progress: number }
  | { type: 'checkpoint'; key: number; number: number; json: string }
  /** `abandoned` answers `abandon`, and shows that the main thread is not blocked. */
  | { type: 'beat' | 'drain' | 'abandoned' }
  | { type: 'token'; token?: string; error?: string };

export type FromThread =
  | { type: 'ready' | 'needToken' | 'flushed' }
  /** `start`: the first heartbeat has confirmed the runs. `free`: the worker no longer holds them. */
  | { type: 'start' | 'free'; keys: number[] }
  /** Like `free`, with the claim that took over the slots. */
  | ({ type: 'refilled'; keys: number[] } & Refilled)
  | { type: 'stop'; key: number; reason: string }
  /** The worker no longer holds the run, and its handler has had its time to stop. */
  | { type: 'abandon'; key: number }
  /** Settles the checkpoints up to `number`. */
  | { type: 'saved'; key: number; number: number; error?: string }
  | { type: 'error'; message: string };

/** Returns whole milliseconds on a monotonic clock that is the same in all threads. */
export function now(): number {
  return Number(process.hrtime.bigint() / 1_000_000n);
}
