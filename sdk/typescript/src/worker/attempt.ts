// The main thread's side of one attempt: it runs the handler, and turns the handler's end into a result.
import { AsyncLocalStorage } from 'node:async_hooks';

import { checkRange } from '../checks.js';
import { describe } from '../errors.js';
import type { ClaimedRun } from '../generated/types.js';
import { currentTrace, type TraceContext } from '../http/trace.js';
import { formatSeconds } from '../time.js';
import { PermanentError, Release, RetryLater, type Handler, type Job } from './job.js';
import { toJson } from './json.js';
import { now, type Result, type ToThread } from './messages.js';

/** The cluster keeps 4 KiB of an error. */
const MAX_ERROR_LENGTH = 4096;

const traces = new AsyncLocalStorage<TraceContext | undefined>();
currentTrace.get = () => traces.getStore();

export function failure(message: string, retry: string): Result {
  const half = MAX_ERROR_LENGTH / 2;
  const error = message.length > MAX_ERROR_LENGTH ? `${message.slice(0, half)} … ${message.slice(-half)}` : message;
  return { result: 'fail', error: error.toWellFormed(), retry };
}

export class Attempt {
  readonly claimed: ClaimedRun;
  readonly #key: number;
  readonly #stopAt: () => bigint;
  readonly #post: (message: ToThread) => void;
  /** Created on first use: most handlers never look at the signal. */
  #controller: AbortController | undefined;
  #isStopped = false;
  #isReleasing = false;
  #hasEnded = false;
  #progress: number | undefined;
  #checkpoints = 0;
  /** The checkpoints that the cluster has not acknowledged, by number. */
  readonly #saving = new Map<number, { resolve: () => void; reject: (error: Error) => void }>();

  constructor(key: number, claimed: ClaimedRun, stopAt: () => bigint, post: (message: ToThread) => void) {
    this.#key = key;
    this.claimed = claimed;
    this.#stopAt = stopAt;
    this.#post = post;
  }

  get signal(): AbortSignal {
    return (this.#controller ??= new AbortController()).signal;
  }

  get cancelled(): boolean {
    if (!this.#isStopped && !this.#hasEnded && now() >= this.#stopAt()) {
      this.stop('the run was cancelled, or its lease has ended');
    }
    return this.#isStopped;
  }

  /** Tells the handler to stop. */
  stop(reason: string): void {
    if (this.#hasEnded) return;
    this.#isStopped = true;
    (this.#controller ??= new AbortController()).abort(new DOMException(reason, 'AbortError'));
  }

  /** Tells the handler to stop. If it then throws, the run returns to its queue. */
  release(): void {
    this.#isReleasing ||= !this.#isStopped;
    this.stop('the worker is shutting down');
  }

  /** Runs the handler. Never rejects. `report` gets the errors that the handler did not throw on purpose. */
  async run(handler: Handler, report: (error: Error) => void): Promise<Result> {
    const job = this.#job();
    const { traceparent, tracestate } = job;
    let output: unknown;
    try {
      output = await traces.run(traceparent ? { traceparent, tracestate } : undefined, handler, job);
    } catch (error) {
      if (error instanceof PermanentError) return failure(describe(error), 'never');
      if (error instanceof RetryLater) return failure(describe(error), formatSeconds(error.delay));
      if (error instanceof Release) return { result: 'release', delay: formatSeconds(error.delay) };
      if (this.#isReleasing) return { result: 'release' };
      if (!this.#isStopped) report(new Error(`run ${this.claimed.run} failed: ${describe(error)}`, { cause: error }));
      return failure(describe(error), 'auto');
    } finally {
      this.#hasEnded = true;
    }
    try {
      return { result: 'succeed', output: output === undefined || output === null ? undefined : toJson(output) };
    } catch (error) {
      report(new Error(`run ${this.claimed.run} failed: invalid output: ${describe(error)}`));
      // The work is done, and a retry would repeat it.
      return failure(`invalid output: ${describe(error)}`, 'never');
    }
  }

  /** Resolves the checkpoints up to this number or, with `error`, rejects them. */
  settleCheckpoints(upTo: number, error?: string): void {
    for (const [number, { resolve, reject }] of this.#saving) {
      if (number > upTo) break;
      this.#saving.delete(number);
      if (error === undefined) resolve();
      else reject(new Error(`the checkpoint was not saved: ${error}`));
    }
  }

  #saveCheckpoint(checkpoint: unknown): Promise<void> {
    let json: string;
    try {
      json = toJson(checkpoint);
      if (json === 'null') throw new TypeError('null means that there is none');
    } catch (cause) {
      throw new TypeError('invalid checkpoint', { cause });
    }
    const saved = new Promise<void>((resolve, reject) => {
      if (this.#hasEnded) return reject(new Error('the checkpoint was not saved: the handler has ended'));
      this.#saving.set(++this.#checkpoints, { resolve, reject });
      this.#post({ type: 'checkpoint', key: this.#key, number: this.#checkpoints, json });
    });
    // A handler need not wait for the result, and an unhandled rejection would end the process.
    saved.catch(() => undefined);
    return saved;
  }

  #setProgress(fraction: number): void {
    checkRange('progress', fraction, 0, 1);
    const progress = Math.round(fraction * 1000) / 1000;
    if (progress !== this.#progress) this.#post({ type: 'progress', key: this.#key, progress });
    this.#progress = progress;
  }

  #job(): Job {
    const { claimed } = this;
    const [signal, cancelled] = [() => this.signal, () => this.cancelled];
    return {
      payload: claimed.payload ?? null,
      task: claimed.task,
      step: claimed.workflow?.step,
      queue: claimed.queue,
      runId: claimed.run,
      attempt: claimed.attempt,
      fencingToken: claimed.token,
      occurrence: claimed.occurrence,
      scheduledAt: new Date(claimed.scheduled_at),
      workflow: claimed.workflow ?? undefined,
      event: claimed.event ?? undefined,
      part: claimed.part ?? undefined,
      traceparent: claimed.traceparent ?? undefined,
      tracestate: claimed.tracestate ?? undefined,
      checkpoint: claimed.checkpoint ?? undefined,
      get signal() {
        return signal();
      },
      get cancelled() {
        return cancelled();
      },
      saveCheckpoint: (checkpoint) => this.#saveCheckpoint(checkpoint),
      setProgress: (fraction) => this.#setProgress(fraction),
    };
  }
}
