// The worker's main thread: it claims runs, hands them to the lease thread, and starts their handlers.
//
// A blocked event loop must claim nothing: the lease thread claims only for the results that it gets from here, and
// confirms only the runs that have passed through here. A handler must never start before the first heartbeat has
// confirmed its run, or while an earlier attempt of that run still executes here.
import { randomUUID } from 'node:crypto';
import { setImmediate } from 'node:timers/promises';
import { Worker as Thread } from 'node:worker_threads';

import { describe, type CampanileError } from '../errors.js';
import type { ClaimRequest } from '../generated/inputs.js';
import { Operations } from '../generated/operations.js';
import type { Claimed, ClaimedRun } from '../generated/types.js';
import { DEFAULT_BACK_OFFS } from '../http/call.js';
import { Sender } from '../http/sender.js';
import { formatSeconds, parseDuration, pause } from '../time.js';
import { Attempt } from './attempt.js';
import { subjectOf, type Handlers } from './handlers.js';
import type { JobHandler } from './job.js';
import { now, RELEASE_UNHANDLED, type FromThread, type Result, type ThreadData, type ToThread } from './messages.js';
import type { WorkerSettings } from './options.js';
import { rotation } from './rotation.js';
import { FieldSupport } from './support.js';
import { THREAD_SOURCE } from './thread-source.js';

const CLAIM_WAIT = '20s';
/** The wait of the first claim, and of claims while a queue is missing: only a new claim notices that it exists. */
const SHORT_CLAIM_WAIT = '1s';
/** The delay after a failed claim, and the minimum interval between empty claims. */
const RETRY_DELAY_MS = 1000;
/** So many claims in a row that get all they ask for suggest that more runs are waiting. */
const BACKLOG_CLAIMS = 2;
/** The same error is reported again only after this time. */
const REPEAT_ERROR_MS = 60_000;
const MAX_RECENT_ERRORS = 1000;
/** How long a run stays away if its earlier attempt is still stopping, or has been abandoned. */
const STOPPING_DELAY = '1s';
const ABANDONED_DELAY = '5s';

export class Dispatcher {
  readonly #settings: WorkerSettings;
  readonly #handlers: Handlers;
  /** The attempts that occupy a slot, from the claim until the lease thread frees them. */
  readonly #attempts = new Map<number, Attempt>();
  /** The attempts whose handlers have started and not ended, by run. Abandoned ones occupy no slot. */
  readonly #executing = new Map<string, Attempt>();
  /** The keys of confirmed attempts whose handlers have not started. */
  readonly #confirmed: number[] = [];
  readonly #isStarting = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  readonly #logBacklog = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  readonly #draining = new AbortController();
  #thread: Thread | undefined;
  #isReady = false;
  #isFlushed = false;
  #crash: Error | undefined;
  #nextKey = 0;
  #fullClaims = 0;
  /** When each message was last reported, the oldest first. */
  readonly #recentErrors = new Map<string, number>();
  /** Wakes `run` after a change of state. */
  #wake = (): void => undefined;

  constructor(settings: WorkerSettings, handlers: Handlers) {
    this.#settings = settings;
    this.#handlers = handlers;
  }

  async run(): Promise<void> {
    const thread = (this.#thread = this.#startThread());
    let timer: NodeJS.Timeout | undefined;
    try {
      await this.#until(() => this.#isReady);
      await this.#claimUntilDrain();
      this.#post({ type: 'drain' });
      timer = setTimeout(() => {
        this.#attempts.forEach((attempt) => attempt.release());
        timer = setTimeout(() => this.#reportSlowDrain(), this.#settings.hungAfter * 1000);
      }, this.#settings.drainTimeout * 1000);
      await this.#until(() => this.#attempts.size === 0);
      this.#post({ type: 'flush' });
      await this.#until(() => this.#isFlushed);
    } finally {
      clearTimeout(timer);
      await thread.terminate();
    }
    if (this.#crash) throw this.#crash;
  }

  drain(): void {
    this.#draining.abort();
    this.#wake();
  }

  async #until(condition: () => boolean): Promise<void> {
    while (!condition() && !this.#crash) await new Promise<void>((resolve) => (this.#wake = resolve));
  }

  #startThread(): Thread {
    const { client, name, queues, weights, lease, hungAfter } = this.#settings;
    const hasTokenFunction = typeof client.token === 'function';
    const settings = hasTokenFunction ? { ...client, token: undefined } : client;
    const workerData: ThreadData = {
      settings,
      hasTokenFunction,
      worker: name,
      queues,
      weights,
      leaseMs: lease * 1000,
      hungAfterMs: hungAfter * 1000,
      isStarting: this.#isStarting,
      logBacklog: this.#logBacklog,
    };
    // The process's own flags, such as --import or --input-type, are meant for the application.
    const thread = new Thread(THREAD_SOURCE, { eval: true, workerData, execArgv: [] });
    thread.on('message', (message: FromThread) => this.#onMessage(message));
    thread.on('error', (cause) => {
      const { message } = (this.#crash = new Error("the worker's lease thread failed", { cause }));
      for (const attempt of this.#attempts.values()) {
        attempt.stop(message);
        attempt.settleCheckpoints(Infinity, message);
      }
      this.drain();
    });
    return thread;
  }

  readonly #post = (message: ToThread): void => this.#thread?.postMessage(message);

  async #claimUntilDrain(): Promise<void> {
    const { name, queues, weights, labels, lease, concurrency } = this.#settings;
    const sender = new Sender(this.#settings.client);
    const client = new Operations(sender.forOperations(() => ({ maxBackOffs: DEFAULT_BACK_OFFS })));
    const nextQueues = rotation(queues, weights);
    const { signal } = this.#draining;
    const fixed = { worker: name, queues: nextQueues(), labels, lease: formatSeconds(lease), capacity: concurrency };
    // The id changes only after a response, so that a repeated claim gets the same runs.
    let claimId = randomUUID();
    let wait = SHORT_CLAIM_WAIT;
    const handlersField = new FieldSupport();
    for (;;) {
      await this.#until(() => signal.aborted || this.#attempts.size < concurrency);
      if (signal.aborted) return;
      const sentAt = now();
      const handlers = handlersField.isLikely ? this.#handlers.id : undefined;
      const request = { ...fixed, max: concurrency - this.#attempts.size, handlers };
      let claimed: Claimed;
      try {
        // If a drain abandons the claim, the cluster takes its runs back because no heartbeat confirms them.
        claimed = await client.claim({ ...request, claim_id: claimId, wait }, { signal });
      } catch (error) {
        if (handlers && handlersField.isRejectedBy((error as CampanileError).code)) continue;
        if (!signal.aborted) this.#report(error as Error);
        await pause(RETRY_DELAY_MS, signal);
        continue;
      }
      claimId = randomUUID();
      fixed.queues = nextQueues();
      wait = claimed.refused?.length ? SHORT_CLAIM_WAIT : CLAIM_WAIT;
      this.#onClaimed(request, claimed);
      if (claimed.runs.length === 0) await pause(sentAt + RETRY_DELAY_MS - now(), signal);
    }
  }

  #onClaimed(request: ClaimRequest, { runs, beat_within, cancelled = [], refused = [], order }: Claimed): void {
    this.#fullClaims = runs.length === request.max ? this.#fullClaims + 1 : 0;
    if (runs.length > 0) {
      const stopAt = new BigInt64Array(new SharedArrayBuffer(runs.length * BigInt64Array.BYTES_PER_ELEMENT));
      const held = runs.map((claimed, index) => {
        const key = this.#nextKey++;
        this.#attempts.set(
          key,
          new Attempt(key, claimed, () => Atomics.load(stopAt, index), this.#post, this.#logBacklog, this.#report),
        );
        return { key, run: claimed.run, token: claimed.token, result: this.#refusal(claimed, request.handlers) };
      });
      // A handler may have been added since the claim.
      const isCurrent = !request.handlers || request.handlers === this.#handlers.id;
      const refill = this.#fullClaims >= BACKLOG_CLAIMS && isCurrent ? request : undefined;
      this.#post({ type: 'hold', runs: held, stopAt, beatWithinMs: parseDuration(beat_within), refill });
    }
    // The heartbeat's response says whether the cancelled runs have a grace period.
    if (cancelled.length > 0) this.#post({ type: 'beat' });
    if (refused.length > 0) {
      this.#report(new Error(refused.map(({ queue, detail }) => `cannot claim from "${queue}": ${detail}`).join('; ')));
    }
    if (order === 'drain') this.drain();
  }

  /** Returns the result for a run that must not start here. `handlersId` is the one that its claim had. */
  #refusal(claimed: ClaimedRun, handlersId: ClaimRequest['handlers']): Result | undefined {
    const earlier = this.#executing.get(claimed.run);
    if (earlier) {
      this.#report(
        new Error(`run ${claimed.run} returns to its queue: attempt ${earlier.claimed.attempt} still executes here`),
      );
      return { result: 'release', delay: earlier.isAbandoned ? ABANDONED_DELAY : STOPPING_DELAY };
    }
    if (this.#handlers.find(claimed)) return undefined;
    this.#report(
      new Error(
        `worker "${this.#settings.name}" has no handler for ${subjectOf(claimed)}, and leaves its runs to other workers`,
      ),
    );
    return handlersId ? { result: 'decline', unhandled: true } : RELEASE_UNHANDLED;
  }

  #onMessage(message: FromThread): void {
    switch (message.type) {
      case 'ready':
        this.#isReady = true;
        return this.#wake();
      case 'flushed':
        this.#isFlushed = true;
        return this.#wake();
      case 'start':
        if (this.#confirmed.push(...message.keys) === message.keys.length) void this.#startHandlers();
        return;
      case 'free':
        return message.keys.forEach((key) => this.#free(key));
      case 'refilled':
        message.keys.forEach((key) => this.#free(key));
        return this.#onClaimed(message.request, message.claimed);
      case 'abandon':
        return this.#abandon(message.key);
      case 'stop':
        return this.#attempts.get(message.key)?.stop(message.reason);
      case 'saved':
        return this.#attempts.get(message.key)?.settleCheckpoints(message.number, message.error);
      case 'needToken':
        return void this.#supplyToken();
      case 'error':
        return this.#report(new Error(message.message));
    }
  }

  #free(key: number): void {
    this.#attempts.get(key)?.settleCheckpoints(Infinity, 'the attempt has ended');
    this.#attempts.delete(key);
    this.#wake();
  }

  #abandon(key: number): void {
    this.#post({ type: 'abandoned' });
    const attempt = this.#attempts.get(key) as Attempt;
    this.#free(key);
    const { run, task } = attempt.claimed;
    if (this.#executing.get(run) !== attempt) return;
    attempt.isAbandoned = true;
    const late = `has not ended ${this.#settings.hungAfter} s after its ${attempt.hasTimedOut ? 'timeout' : 'lease'}`;
    this.#report(new Error(`the handler of run ${run} (task "${task}") ${late}: the worker continues without it`));
  }

  #reportSlowDrain(): void {
    for (const [run, { isAbandoned }] of this.#executing) {
      if (!isAbandoned) this.#report(new Error(`the drain waits for run ${run}, whose handler ignores its signal`));
    }
  }

  /** Starts one handler in each turn of the event loop, so that results and signals pass between blocking handlers. */
  async #startHandlers(): Promise<void> {
    Atomics.store(this.#isStarting, 0, 1);
    while (this.#confirmed.length > 0) {
      await setImmediate();
      const key = this.#confirmed.shift() as number;
      // An attempt can be abandoned before its start, if the event loop was blocked.
      const attempt = this.#attempts.get(key);
      if (attempt) void this.#runHandler(attempt).then((result) => attempt.finish(result));
    }
    // The last handler's result comes first, if it is ready at once.
    await setImmediate();
    if (this.#confirmed.length > 0) return;
    Atomics.store(this.#isStarting, 0, 0);
    Atomics.notify(this.#isStarting, 0);
  }

  async #runHandler(attempt: Attempt): Promise<Result> {
    if (this.#draining.signal.aborted || attempt.cancelled) return { result: 'decline' };
    const { claimed } = attempt;
    this.#executing.set(claimed.run, attempt);
    try {
      return await attempt.run(this.#handlers.find(claimed) as JobHandler, this.#handlers.middleware);
    } finally {
      this.#executing.delete(claimed.run);
    }
  }

  async #supplyToken(): Promise<void> {
    const { token } = this.#settings.client;
    try {
      this.#post({ type: 'token', token: typeof token === 'function' ? await token() : token });
    } catch (error) {
      this.#post({ type: 'token', error: describe(error) });
    }
  }

  readonly #report = (error: Error): void => {
    const recent = this.#recentErrors;
    for (const [message, at] of recent) {
      if (now() < at + REPEAT_ERROR_MS && recent.size < MAX_RECENT_ERRORS) break;
      recent.delete(message);
    }
    if (recent.has(error.message)) return;
    recent.set(error.message, now());
    try {
      this.#settings.onError(error);
    } catch (thrown) {
      console.error('campanile worker: onError threw', thrown);
    }
  };
}
