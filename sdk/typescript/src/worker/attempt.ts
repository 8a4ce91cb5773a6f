// The main thread's side of one attempt: it runs the handler, and turns the handler's end into a result.
import { AsyncLocalStorage, AsyncResource } from 'node:async_hooks';

import { checkRange } from '../checks.js';
import { describe } from '../errors.js';
import type { ClaimedRun } from '../generated/types.js';
import { traces, type TraceContext } from '../http/trace.js';
import { toStoredJson } from '../json.js';
import type { JobHandler, RunningJob } from './job.js';
import { formatLine, LogWriter } from './log-writer.js';
import { withLog } from './loggers.js';
import { now, type Result, type ToThread } from './messages.js';
import { encodeOutput, failure, requestedResult } from './results.js';

const traceStorage = (traces.storage ??= new AsyncLocalStorage<TraceContext | undefined>());

/** Returns a checkpoint as JSON text, and throws if the cluster could not store it. */
export function encodeCheckpoint(checkpoint: unknown): string {
  try {
    const json = toStoredJson(checkpoint);
    if (json === 'null') throw new TypeError('null means that there is none');
    return json;
  } catch (cause) {
    throw new TypeError('invalid checkpoint', { cause });
  }
}

export class Attempt {
  readonly claimed: ClaimedRun;
  readonly #key: number;
  readonly #stopAt: () => bigint;
  readonly #post: (message: ToThread) => void;
  readonly #logBacklog: Int32Array;
  /** Created for the first line. */
  #log: LogWriter | undefined;
  /** Created on first use: most handlers never look at the signal. */
  #controller: AbortController | undefined;
  /** Whether the worker has stopped waiting for the handler. */
  isAbandoned = false;
  #isStopped = false;
  #isReleasing = false;
  #hasEnded = false;
  #progress: number | undefined;
  #checkpoints = 0;
  /** The checkpoints that the cluster has not acknowledged, by number. */
  readonly #saving = new Map<number, { resolve: () => void; reject: (error: Error) => void }>();

  constructor(
    key: number,
    claimed: ClaimedRun,
    stopAt: () => bigint,
    post: (message: ToThread) => void,
    logBacklog: Int32Array,
  ) {
    this.#key = key;
    this.claimed = claimed;
    this.#stopAt = stopAt;
    this.#post = post;
    this.#logBacklog = logBacklog;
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
  async run(handler: JobHandler, report: (error: Error) => void): Promise<Result> {
    const job = this.#job();
    const { traceparent, tracestate } = job;
    const trace = traceparent ? { traceparent, tracestate } : undefined;
    const { run } = this.claimed;
    let output: unknown;
    try {
      // In a scope of its own, what the handler sets with `AsyncLocalStorage.enterWith` cannot reach a later job.
      output = await new AsyncResource('CampanileJob').runInAsyncScope(() =>
        traceStorage.run(trace, () =>
          withLog(
            (text, isError) => this.#write(text, isError),
            () => handler(job),
          ),
        ),
      );
    } catch (error) {
      const requested = requestedResult(error);
      if (requested) return requested;
      if (this.#isReleasing) return { result: 'release' };
      if (!this.#isStopped) report(new Error(`run ${run} failed: ${describe(error)}`, { cause: error }));
      return failure(error, 'auto');
    } finally {
      this.#hasEnded = true;
    }
    try {
      const warn = (problem: string): void =>
        report(new Error(`an output of task "${job.task}" is incomplete: ${problem}`));
      return { result: 'succeed', output: encodeOutput(output, warn) };
    } catch (error) {
      report(new Error(`run ${run} failed: invalid output: ${describe(error)}`));
      // The work is done, and a retry would repeat it.
      return failure(`invalid output: ${describe(error)}`, 'never');
    }
  }

  /** Hands the last lines and the result to the lease thread. A failure carries the end of the log. */
  finish(result: Result): void {
    const tail = this.#log?.end();
    this.#post({
      type: 'finish',
      key: this.#key,
      result: tail && result.result === 'fail' ? { ...result, output_tail: tail } : result,
    });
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
    const json = encodeCheckpoint(checkpoint);
    const saved = new Promise<void>((resolve, reject) => {
      if (this.#hasEnded) return reject(new Error('the checkpoint was not saved: the handler has ended'));
      if (this.isAbandoned) return reject(new Error('the checkpoint was not saved: the attempt has ended'));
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

  #write(text: string, isError: boolean): void {
    if (this.#hasEnded) return;
    const { run, token } = this.claimed;
    (this.#log ??= new LogWriter({ key: this.#key, run, token }, this.#logBacklog, this.#post)).write(text, isError);
  }

  #job(): RunningJob {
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
      log: (...values) => this.#write(formatLine(values), false),
    };
  }
}
