// What a handler receives, and the errors with which it controls retries.
import { checkRange } from '../checks.js';
import { shareClass, sharedValue } from '../copies.js';
import type { Steps } from '../functions/steps.js';
import type { CloudEvent, Part, StepContext } from '../generated/types.js';
import type { Middleware } from '../middleware.js';
import { toMilliseconds, type Duration } from '../time.js';

/** One attempt of a run. The types of the payload and the checkpoint are not checked at run time. */
export interface Job<Payload = unknown, Checkpoint = unknown> {
  /** `null` if the run has none. */
  readonly payload: Payload;
  readonly task: string;
  /** The name of the workflow step that started the run. */
  readonly step: string | undefined;
  readonly queue: string;
  readonly runId: string;
  /** The id of a durable function that its retries keep. Put this one into links, and send signals to it. */
  readonly firstRunId: string;
  /** The attempt's number, from 1. */
  readonly attempt: number;
  /** Higher in each later attempt of the run. */
  readonly fencingToken: number;
  /** The same in all attempts. Use it as the idempotency key of the run's effects. */
  readonly occurrence: string;
  readonly scheduledAt: Date;
  readonly workflow: StepContext | undefined;
  readonly event: CloudEvent | undefined;
  readonly part: Part | undefined;
  /** The W3C Trace Context of the request that caused the run, if it had one. */
  readonly traceparent: string | undefined;
  readonly tracestate: string | undefined;
  /** The last checkpoint that an earlier attempt saved. */
  readonly checkpoint: Checkpoint | undefined;
  /**
   * Aborts when the run is cancelled or times out, its lease is lost, or a drain reaches its time limit.
   *
   * A handler has seen the stop if it then reads `cancelled`, the signal's state or its error, if it listens to the
   * signal, or if the signal interrupts its `fetch`. If such a handler returns, that counts as throwing the signal's
   * reason, so a drain releases the run. An attempt that outlasts its timeout has timed out, however it ends.
   */
  readonly signal: AbortSignal;
  /** Like `signal.aborted`, but sees a cancellation or a lost lease even while the event loop is blocked. */
  readonly cancelled: boolean;
  /**
   * Saves a checkpoint for the next attempt. Resolves once the cluster has stored it, or a later one.
   *
   * It rejects if the lease ends first. A checkpoint cannot be `null`.
   */
  saveCheckpoint(checkpoint: Checkpoint): Promise<void>;
  /**
   * Reports a fraction from 0 to 1, and `data` of up to 1 KiB of JSON. Without `data`, or with `null`, the last stays.
   *
   * The run shows a change within two seconds, and keeps it through waits and further attempts. A function does not
   * report while it replays its stored steps.
   */
  setProgress(fraction: number, data?: unknown): void;
}

/** What a handler receives. Programs write `Job` objects in their tests, so new members are added here. */
export interface RunningJob<Payload = unknown, Checkpoint = unknown> extends Job<Payload, Checkpoint> {
  /** The job's own labels. */
  readonly labels: Readonly<Record<string, string>>;
  /** Whether the task allows no further attempt. */
  readonly isLastAttempt: boolean;
  /** The steps of a durable function. In any other handler, its methods throw. */
  readonly steps: Steps;
  /**
   * Adds a line to the run's log, formatted as by `console.log`. It never waits, and never throws.
   *
   * A function's lines are dropped while it replays its stored steps.
   */
  log(...values: unknown[]): void;
}

/**
 * The result, or that of its promise, is the run's output.
 *
 * A handler is plain or async, but not a generator. The run fails without a retry if the result has `NaN`, a `bigint`,
 * a function, a `Map`, a `Set`, a promise or a generator. Other opaque objects, such as a `Response`, are only reported
 * to `onError`. An `AggregateError` counts as its errors if they are all `PermanentError`, or all `RetryLater` or
 * `Release`.
 */
export type JobHandler<Payload = unknown, Checkpoint = unknown> = (job: RunningJob<Payload, Checkpoint>) => unknown;

/** A `JobHandler` that needs only the members of `Job`. */
export type Handler<Payload = unknown, Checkpoint = unknown> = (job: Job<Payload, Checkpoint>) => unknown;

/** Surrounds each attempt. `next` gives the handler's output. */
export type JobMiddleware = Middleware<RunningJob, unknown>;

/** The handlers of apps' tasks. Each has the errors with which it refused the payloads of jobs, before any work. */
export const taskHandlers = sharedValue('taskHandlers', () => new WeakMap<JobHandler, WeakMap<RunningJob, Error>>());

/** Fails the run without a retry. */
export class PermanentError extends Error {
  static {
    shareClass(this, 'PermanentError');
  }
  override name = 'PermanentError';
}

/** Tells a worker's `onError` that a run has failed for good. `cause` is what its handler threw, if anything. */
export class DeadRunError extends Error {
  static {
    shareClass(this, 'DeadRunError');
  }
  override name = 'DeadRunError';
  readonly runId: string;
  readonly task: string;

  constructor(runId: string, task: string, reason: string, options?: ErrorOptions) {
    super(`run ${runId} (task "${task}") failed for good: ${reason}`, options);
    this.runId = runId;
    this.task = task;
  }
}

/** The message of the signal's reason at the end of a drain. */
export const SHUTTING_DOWN = 'the worker is shutting down';

export const WEEK_SECONDS = 7 * 86_400;

function delaySeconds(name: string, delay: Duration): number {
  const seconds = typeof delay === 'number' ? delay : toMilliseconds(name, delay) / 1000;
  checkRange(name, seconds, 0, Infinity);
  return Math.min(seconds, WEEK_SECONDS);
}

/** Fails the attempt. If the task allows another, it starts after `delay` seconds. */
export class RetryLater extends Error {
  static {
    shareClass(this, 'RetryLater');
  }
  override name = 'RetryLater';
  readonly delay: number;

  constructor(message: string, delay: Duration, options?: ErrorOptions) {
    super(message, options);
    this.delay = delaySeconds('the delay of RetryLater', delay);
  }
}

/** Returns the run to its queue for `delay` seconds, without counting an attempt. */
export class Release extends Error {
  static {
    shareClass(this, 'Release');
  }
  override name = 'Release';
  readonly delay: number;

  constructor(delay: Duration = 0) {
    super('the handler released the run');
    this.delay = delaySeconds('the delay of Release', delay);
  }
}

/**
 * Says that a service has refused the work for now, as with status 429. It is a `Release` that also holds the other runs
 * of the task's `breaker` key for `delay` seconds. Without a breaker, it delays only its own run.
 */
export class Throttled extends Release {
  static {
    shareClass(this, 'Throttled');
  }
  override name = 'Throttled';
  override message = 'the handler was throttled';

  constructor(delay: Duration) {
    super(delaySeconds('the delay of Throttled', delay));
  }
}
