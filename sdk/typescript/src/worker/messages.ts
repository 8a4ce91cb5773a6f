// What the worker's main thread and its lease thread share. An attempt is identified by its key.
import type { ClaimRequest } from '../generated/inputs.js';
import type { Claimed, ClaimedRun, LogLine, RunSteps, RunStepsResult } from '../generated/types.js';
import type { Settings } from '../http/settings.js';
import type { Weights } from './rotation.js';

export interface ThreadData {
  /** Without `token` if that is a function, which only the main thread can call. */
  settings: Settings;
  hasTokenFunction: boolean;
  worker: string;
  queues: readonly string[];
  weights: Weights | undefined;
  labels: Record<string, string>;
  concurrency: number;
  leaseMs: number;
  hungAfterMs: number;
  /** Its one cell is 1 while the main thread has more handlers to start. */
  isStarting: Int32Array;
  /** Its one cell has the size of the `Lines` that the lease thread has not read. */
  logBacklog: Int32Array;
}

/**
 * What a failure says about the work: its own code failed, it never began, it may have had its effect, or the SDK ended
 * its function for good.
 */
export type Failure = 'error' | 'refused' | 'unknown' | 'stopped';

/** How an attempt ended. `output` is JSON text, and the `retry` of a release is its delay. */
export type Result =
  | { result: 'succeed'; output?: string }
  | {
      result: 'fail';
      failure?: Failure;
      error: string;
      retry: string;
      stack?: string;
      output_tail?: string;
      unreadable?: true;
    }
  | { result: 'release'; retry?: string; throttled?: true }
  | { result: 'decline'; unhandled?: true };

/** A change of an attempt's progress. `json` is its data, if that has changed too. */
export interface Progress {
  fraction: number;
  json: string | undefined;
}

/** What the lease thread has learnt about the end of an attempt. */
export interface Verdict {
  /** `dead`: the run has failed for good. `expired`: the attempt is used up, and no node has said what follows. */
  run?: 'dead' | 'expired';
  /** What went wrong outside the handler. */
  problem?: string;
}

export const TIMED_OUT = 'the attempt has reached its timeout';

/** What a claim says about the worker's handlers: their id, and whether one is durable. */
export type HandlerFields = Pick<ClaimRequest, 'handlers' | 'durable'>;

/** Hands claimed runs to the main thread. */
export interface Offer {
  type: 'offer';
  /** Unless a run `mayStart`, the main thread asks for its first heartbeat with `confirm`. */
  runs: { key: number; claimed: ClaimedRun; mayStart: boolean }[];
  /**
   * Two cells for each run. In the first half, the lease thread writes when the run's work must stop, on `now`'s clock.
   * The time is negated if the cause is the attempt's timeout. The second half is for `take`.
   */
  cells: BigInt64Array;
  /** Those that the claim had. */
  fields: HandlerFields;
  /** As in `free`: the attempts whose results the claim carried. */
  freed: number[];
}

/** Returns true to only one thread: the main one, which gives an offered run a slot, or the other, which takes it back. */
export function take(cells: Offer['cells'], index: number): boolean {
  return Atomics.exchange(cells, cells.length / 2 + index, 1n) === 0n;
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

/** The end of a claim that the main thread has sent with these `fields`. Only a drain leaves it unanswered. */
export interface Polled {
  claimed: Claimed | undefined;
  fields: HandlerFields;
  hasFailed: boolean;
}

/** Allows polls for a moment, because the main thread is not blocked. */
export interface Permit {
  type: 'permit';
  fields: HandlerFields;
}

/** The steps to store for a run, or the page to read. */
export type StepsItem = Pick<RunSteps, 'steps' | 'after'>;
/** With `isInvalid`, the same item would always fail. */
export type StepsAnswer = RunStepsResult | { error: string; isInvalid?: boolean };

export type ToThread =
  | Lines
  | Permit
  | ({ type: 'polled'; id: string } & Polled)
  | { type: 'confirm'; keys: number[] }
  /** The worker is about to stop. The answer is `flushed`. */
  | { type: 'flush' }
  /** `slotMs` is how long the attempt had its slot. */
  | { type: 'finish'; key: number; result: Result; slotMs: number }
  | { type: 'progress'; key: number; progress: Progress }
  | { type: 'checkpoint'; key: number; number: number; json: string }
  /** The answer is `stepsAnswer`, with this id. */
  | { type: 'steps'; key: number; id: number; item: StepsItem }
  /** `abandoned` answers `abandon`, and shows that the main thread is not blocked. */
  | { type: 'drain' | 'abandoned' }
  | { type: 'token'; token?: string; error?: string };

export type FromThread =
  | Offer
  /** `drain` is an operator's order. After `drained`, the worker holds no run and has no claim in flight. */
  | { type: 'needPermit' | 'needToken' | 'drain' | 'drained' | 'flushed' }
  /** `start`: the first heartbeat has confirmed the runs. `free`: the worker no longer holds them. */
  | { type: 'start' | 'free'; keys: number[] }
  /** It comes before the attempt is freed or abandoned. */
  | { type: 'verdict'; key: number; verdict: Verdict }
  | { type: 'stop'; key: number; reason: string }
  /** The worker no longer holds the run, and its handler has had its time to stop. */
  | { type: 'abandon'; key: number }
  /** Settles the checkpoints up to `number`. */
  | { type: 'saved'; key: number; number: number; error?: string }
  /** The answer is `polled`, with the claim's id. */
  | { type: 'poll'; request: ClaimRequest }
  | { type: 'stepsAnswer'; id: number; answer: StepsAnswer }
  | { type: 'error'; message: string };

/** Returns whole milliseconds on a monotonic clock that is the same in all threads. */
export function now(): number {
  return Number(process.hrtime.bigint() / 1_000_000n);
}
