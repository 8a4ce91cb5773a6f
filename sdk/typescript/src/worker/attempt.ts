// The main thread's side of one attempt: it runs the handler, turns the handler's end into a result, and reports
// how the attempt has ended.
import { AsyncLocalStorage, AsyncResource } from 'node:async_hooks';

import { checkRange } from '../checks.js';
import { describe } from '../errors.js';
import { Execution } from '../functions/execution.js';
import { Journal, type JournalHost } from '../functions/journal.js';
import type { Replay } from '../functions/replay.js';
import { NO_STEPS } from '../functions/steps.js';
import type { ClaimedRun } from '../generated/types.js';
import { traces, type TraceContext } from '../http/trace.js';
import { toStoredJson } from '../json.js';
import { runThrough } from '../middleware.js';
import type { Registered } from './handlers.js';
import {
  DeadRunError,
  PermanentError,
  Release,
  SHUTTING_DOWN,
  taskHandlers,
  type JobHandler,
  type JobMiddleware,
  type RunningJob,
} from './job.js';
import { formatLine, LogWriter } from './log-writer.js';
import { withLog } from './loggers.js';
import {
  now,
  TIMED_OUT,
  type Failure,
  type Progress,
  type Result,
  type StepsAnswer,
  type StepsItem,
  type ToThread,
  type Verdict,
} from './messages.js';
import { abortObserved } from './observed-abort.js';
import { encodeOutput, failure, requestedResult } from './results.js';

const traceStorage = (traces.storage ??= new AsyncLocalStorage<TraceContext | undefined>());

const MAX_CHECKPOINT_BYTES = 64 << 10;
const MAX_PROGRESS_BYTES = 1024;

/** Returns a checkpoint as JSON text, and throws if the cluster could not store it. */
export function encodeCheckpoint(checkpoint: unknown): string {
  try {
    const json = toStoredJson(checkpoint, MAX_CHECKPOINT_BYTES);
    if (json === 'null') throw new TypeError('null means that there is none');
    return json;
  } catch (cause) {
    throw new TypeError('invalid checkpoint', { cause });
  }
}

/** Throws if the cluster could not store the progress. */
export function encodeProgress(fraction: number, data: unknown): Progress {
  checkRange('progress', fraction, 0, 1);
  try {
    const json = toStoredJson(data ?? null, MAX_PROGRESS_BYTES);
    return { fraction: Math.round(fraction * 1000) / 1000, json: json === 'null' ? undefined : json };
  } catch (cause) {
    throw new TypeError('invalid progress data', { cause });
  }
}

/** Returns whether a task's handler has refused the job's payload with this error. */
function isRefusal(error: unknown, handler: JobHandler, job: RunningJob): boolean {
  return error !== undefined && error === taskHandlers.get(handler)?.get(job);
}

const ATTEMPT = Symbol('attempt');

/** All jobs share their getters. With getters of its own, each job would be a slow dictionary object. */
function sharedGetter(read: (attempt: Attempt) => unknown): PropertyDescriptor {
  return {
    configurable: true,
    enumerable: true,
    get(this: { [ATTEMPT]: Attempt }) {
      return read(this[ATTEMPT]);
    },
  };
}

const SIGNAL = sharedGetter((attempt) => attempt.signal);
const CANCELLED = sharedGetter((attempt) => attempt.askIfCancelled());

/** What a durable function needs of its worker. */
export interface StepChannel {
  send(key: number, item: StepsItem): Promise<StepsAnswer>;
  isDraining(): boolean;
}

export class Attempt {
  readonly claimed: ClaimedRun;
  readonly #key: number;
  readonly #stopAt: () => bigint;
  readonly #post: (message: ToThread) => void;
  readonly #logBacklog: Int32Array;
  readonly #report: (error: Error) => void;
  readonly #gotSlotAt = performance.now();
  /** Created for the first line. */
  #log: LogWriter | undefined;
  /** Only a function has one. */
  #replay: Replay | undefined;
  /** Created on first use: most handlers never look at the signal. */
  #controller: AbortController | undefined;
  /** Whether the worker has stopped waiting for the handler. */
  isAbandoned = false;
  hasTimedOut = false;
  #verdict: Verdict | undefined;
  /** What has failed the attempt. An error that was thrown on purpose, or after a stop, `isExpected`. */
  #thrown: { error: unknown; isExpected: boolean } | undefined;
  #isLastAttempt: boolean;
  /** The handler's output as JSON text. */
  #output: string | undefined;
  #isOutputInvalid = false;
  /** Set once the handler has been told to stop. */
  #stopReason: Error | undefined;
  #hasSeenStop = false;
  /** A function's journal does not fit its code. */
  #isHandedOver = false;
  /** Whether it was told because of its timeout or the end of its lease. */
  #hasExpired = false;
  /** What a failure would say now. It is not kept in the error, which middleware may replace. */
  #failure: Failure = 'refused';
  #isReleasing = false;
  #hasEnded = false;
  /** The last fraction and the last data that the lease thread has got. */
  #progress: Progress | undefined;
  #checkpoints = 0;
  /** The checkpoints that the cluster has not acknowledged, by number. */
  readonly #saving = new Map<number, { resolve: () => void; reject: (error: Error) => void }>();

  constructor(
    key: number,
    claimed: ClaimedRun,
    stopAt: () => bigint,
    post: (message: ToThread) => void,
    logBacklog: Int32Array,
    report: (error: Error) => void,
  ) {
    this.#key = key;
    this.claimed = claimed;
    this.#stopAt = stopAt;
    this.#post = post;
    this.#logBacklog = logBacklog;
    this.#report = report;
    this.#isLastAttempt = claimed.last_attempt ?? false;
  }

  get signal(): AbortSignal {
    return (this.#controller ??= new AbortController()).signal;
  }

  get cancelled(): boolean {
    if (!this.#stopReason && !this.#hasEnded && now() >= Math.abs(Number(this.#stopAt()))) {
      this.stop('the run was cancelled, or its lease has ended');
    }
    return this.#stopReason !== undefined;
  }

  /** Returns `cancelled` to the handler, which has then seen the stop. */
  askIfCancelled(): boolean {
    return (this.#hasSeenStop = this.cancelled);
  }

  /** Tells the handler to stop. If the attempt has reached its timeout, that is the reason. */
  stop(reason: string): void {
    if (this.#hasEnded || this.#stopReason) return;
    const stopAt = this.#stopAt();
    this.#hasExpired = stopAt !== 0n && now() >= Math.abs(Number(stopAt));
    this.hasTimedOut = stopAt < 0 && this.#hasExpired;
    if (this.hasTimedOut) {
      const elapsedMs = performance.now() - this.#gotSlotAt - (now() + Number(stopAt));
      reason = `${TIMED_OUT}, after about ${Math.round(elapsedMs / 1000)} s`;
    }
    this.#stopReason = new DOMException(reason, 'AbortError');
    abortObserved((this.#controller ??= new AbortController()), this.#stopReason, () => (this.#hasSeenStop = true));
  }

  /** Tells the handler to stop. If it then stops, the run returns to its queue. */
  release(): void {
    this.#isReleasing ||= !this.#stopReason;
    this.stop(SHUTTING_DOWN);
  }

  /** Runs the handler inside the middleware. Never rejects. */
  async run(registered: Registered, middleware: readonly JobMiddleware[], channel: StepChannel): Promise<Result> {
    const { handler } = registered;
    const job = this.#job();
    const { traceparent, tracestate } = job;
    const trace = traceparent ? { traceparent, tracestate } : undefined;
    try {
      // In a scope of its own, what the handler sets with `AsyncLocalStorage.enterWith` cannot reach a later job.
      await new AsyncResource('CampanileJob').runInAsyncScope(() =>
        traceStorage.run(trace, () =>
          withLog(
            (text, isError) => this.#write(text, isError),
            () => runThrough(middleware, job, () => this.#call(registered, job, channel)),
          ),
        ),
      );
      return { result: 'succeed', output: this.#output };
    } catch (error) {
      if (this.#isHandedOver || isRefusal(error, handler, job)) {
        this.#thrown = { error, isExpected: false };
        return { ...failure(error, 'never'), unreadable: true };
      }
      // The work is done, and a retry would repeat it.
      const requested = this.#isOutputInvalid ? failure(error, 'never') : requestedResult(error);
      if (!requested && this.#isReleasing) return { result: 'release' };
      const isStopped = this.#stopReason !== undefined && !this.#hasExpired;
      this.#thrown = { error, isExpected: requested !== undefined || isStopped };
      return requested ?? failure(error, 'auto');
    } finally {
      this.#hasEnded = true;
    }
  }

  setVerdict(verdict: Verdict): void {
    this.#verdict = verdict;
  }

  /** Reports how the attempt has ended, once the worker no longer holds its run. No other place reports that. */
  reportEnd(): void {
    const thrown = this.#thrown;
    if (!this.#verdict && (!thrown || thrown.isExpected)) return;
    const { run: fate, problem = this.hasTimedOut ? TIMED_OUT : undefined } = this.#verdict ?? {};
    const text = thrown ? describe(thrown.error) : '';
    const reason = [problem && !text.startsWith(problem) && problem, text].filter(Boolean).join(': ');
    const options = thrown && { cause: thrown.error };
    const { run, task, attempt } = this.claimed;
    if (fate === 'dead' || (fate === 'expired' && this.#isLastAttempt)) {
      this.#report(new DeadRunError(run, task, reason || 'the worker gave it back', options));
    } else {
      this.#report(new Error(`attempt ${attempt} of run ${run} (task "${task}"): ${reason}`, options));
    }
  }

  /** Calls the handler, inside the middleware, and notes how far it got. Middleware sees an invalid output as an error. */
  async #call(registered: Registered, job: RunningJob, channel: StepChannel): Promise<unknown> {
    const { handler, durable } = registered;
    let output: unknown;
    try {
      if (!durable) this.#failure = 'error';
      output = await (durable ? this.#runFunction(registered, job, channel) : handler(job));
    } catch (error) {
      if (isRefusal(error, handler, job)) this.#failure = 'refused';
      // The worker has interrupted it, perhaps in the middle of a request.
      else if (this.#hasExpired && this.#failure === 'error' && !requestedResult(error)) this.#failure = 'unknown';
      throw error;
    }
    // The work may be done, whatever fails later.
    this.#failure = 'unknown';
    // A handler that returns after it has seen the stop has probably not finished its work.
    if (this.#hasSeenStop) throw this.#isReleasing ? new Release() : this.#stopReason;
    this.#encode(output);
    return output;
  }

  #encode(output: unknown): void {
    try {
      this.#output = encodeOutput(output, (problem) =>
        this.#report(new Error(`an output of task "${this.claimed.task}" is incomplete: ${problem}`)),
      );
    } catch (cause) {
      this.#isOutputInvalid = true;
      throw new PermanentError('invalid output', { cause });
    }
  }

  #runFunction({ handler, changed }: Registered, job: RunningJob, channel: StepChannel): Promise<unknown> {
    const { journal: claimed, task } = this.claimed;
    if (!claimed) throw new Error(`the handler is durable, but the task "${task}" is not durable: sync the app`);
    const journal = new Journal(claimed, changed, this.#journalHost(job, channel));
    const execution = new Execution(journal);
    this.#replay = journal.replay;
    return execution.run(() => handler(Object.assign(job, { steps: execution.steps })));
  }

  #journalHost(job: { isLastAttempt: boolean }, channel: StepChannel): JournalHost {
    return {
      send: async (item) => {
        const answer = await channel.send(this.#key, item);
        if ('error' in answer) return answer;
        if (answer.code === 'lease_lost') this.stop('the worker no longer holds the run');
        if (!answer.code) job.isLastAttempt = this.#isLastAttempt = answer.attempts_left === 0;
        return answer;
      },
      obstacle: () => {
        if (!this.cancelled && !channel.isDraining()) return undefined;
        return this.hasTimedOut ? new Error(TIMED_OUT) : new Release();
      },
      hasSeenStop: () => this.#hasSeenStop,
      setFailure: (failure) => (this.#failure = failure),
      handOver: () => (this.#isHandedOver = true),
    };
  }

  /** Hands the last lines and the result to the lease thread. A failure carries its kind and the end of the log. */
  finish(result: Result): void {
    const tail = this.#log?.end();
    this.#post({
      type: 'finish',
      key: this.#key,
      result: result.result === 'fail' ? { ...result, failure: this.#failure, output_tail: tail || undefined } : result,
      slotMs: performance.now() - this.#gotSlotAt,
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

  #setProgress(fraction: number, data: unknown): void {
    const progress = encodeProgress(fraction, data);
    if (!this.#hasEnded) this.#unlessRepeated(() => this.#postProgress(progress));
  }

  #postProgress({ fraction, json: given }: Progress): void {
    const last = this.#progress;
    const json = given === last?.json ? undefined : given;
    if (fraction === last?.fraction && json === undefined) return;
    this.#progress = { fraction, json: json ?? last?.json };
    this.#post({ type: 'progress', key: this.#key, progress: { fraction, json } });
  }

  #write(text: string, isError: boolean): void {
    if (this.#hasEnded) return;
    const { run, token } = this.claimed;
    const log = (this.#log ??= new LogWriter({ key: this.#key, run, token }, this.#logBacklog, this.#post));
    this.#unlessRepeated(() => log.write(text, isError));
  }

  #unlessRepeated(effect: () => void): void {
    if (this.#replay) this.#replay.unlessRepeated(effect);
    else effect();
  }

  #job(): RunningJob {
    const { claimed } = this;
    const job: Omit<RunningJob, 'signal' | 'cancelled'> = {
      payload: claimed.payload ?? null,
      task: claimed.task,
      step: claimed.workflow?.step,
      queue: claimed.queue,
      runId: claimed.run,
      firstRunId: claimed.journal?.first_run ?? claimed.run,
      attempt: claimed.attempt,
      isLastAttempt: this.#isLastAttempt,
      labels: claimed.labels ?? {},
      fencingToken: claimed.token,
      occurrence: claimed.occurrence,
      scheduledAt: new Date(claimed.scheduled_at),
      workflow: claimed.workflow ?? undefined,
      event: claimed.event ?? undefined,
      part: claimed.part ?? undefined,
      traceparent: claimed.traceparent ?? undefined,
      tracestate: claimed.tracestate ?? undefined,
      checkpoint: claimed.checkpoint ?? undefined,
      steps: NO_STEPS,
      saveCheckpoint: (checkpoint) => this.#saveCheckpoint(checkpoint),
      setProgress: (fraction, data) => this.#setProgress(fraction, data),
      log: (...values) => this.#write(formatLine(values), false),
    };
    Object.defineProperty(job, ATTEMPT, { value: this });
    Object.defineProperty(job, 'signal', SIGNAL);
    return Object.defineProperty(job, 'cancelled', CANCELLED) as RunningJob;
  }
}
