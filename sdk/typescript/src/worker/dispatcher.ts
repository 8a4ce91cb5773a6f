// The worker's main thread: it gives slots to the runs that the lease thread claims, and starts their handlers.
//
// A blocked event loop must take no runs: the lease thread claims only with a permit or a result from here, and keeps
// only the runs that get a slot here. A handler must never start before a claim or a heartbeat has confirmed its run,
// or while an earlier attempt of that run still executes here.
import { setImmediate } from 'node:timers/promises';
import { Worker as Thread } from 'node:worker_threads';

import { describe } from '../errors.js';
import type { ClaimRequest } from '../generated/inputs.js';
import type { ClaimedRun } from '../generated/types.js';
import { Attempt, type StepChannel } from './attempt.js';
import { subjectOf, type Handlers, type Registered } from './handlers.js';
import {
  now,
  take,
  type FromThread,
  type HandlerFields,
  type Offer,
  type Result,
  type StepsAnswer,
  type ThreadData,
  type ToThread,
} from './messages.js';
import type { WorkerSettings } from './options.js';
import { Poller } from './poller.js';
import { withoutPreloads } from './preloads.js';
import { THREAD_SOURCE } from './thread-source.js';

/** The same error is reported again only after this time. */
const REPEAT_ERROR_MS = 60_000;
const MAX_RECENT_ERRORS = 1000;
/** How long a run stays away if its earlier attempt is still stopping, or has been abandoned. */
const STOPPING_DELAY = '1s';
const ABANDONED_DELAY = '5s';
const WORKER_STOPPED: StepsAnswer = { error: 'the worker has stopped' };

/** One run of an offer. */
interface Waiting {
  offer: Offer;
  index: number;
}

export class Dispatcher {
  readonly #settings: WorkerSettings;
  readonly #handlers: Handlers;
  readonly #poller: Poller;
  /** The runs that have no slot yet, in the order of their arrival. The lease thread may have declined some. */
  readonly #waiting: Waiting[] = [];
  /** The attempts that have left `#waiting`, until the lease thread frees them. */
  readonly #attempts = new Map<number, Attempt>();
  /** The keys of the attempts that occupy a slot, until their handlers end or are abandoned. */
  readonly #slots = new Set<number>();
  /** The attempts whose handlers have started and not ended, by run. Abandoned ones occupy no slot. */
  readonly #executing = new Map<string, Attempt>();
  /** The keys of confirmed attempts whose handlers have not started. */
  readonly #confirmed: number[] = [];
  readonly #isStarting = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  readonly #logBacklog = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  /** The requests for steps that the lease thread has not answered, by id. */
  readonly #stepRequests = new Map<number, (answer: StepsAnswer) => void>();
  #lastStepRequest = 0;
  #thread: Thread | undefined;
  #isDraining = false;
  #isDrained = false;
  #isFlushed = false;
  #crash: Error | undefined;
  /** When each message was last reported, the oldest first. */
  readonly #recentErrors = new Map<string, number>();
  /** Wakes `run` after a change of state. */
  #wake = (): void => undefined;

  constructor(settings: WorkerSettings, handlers: Handlers) {
    this.#settings = settings;
    this.#handlers = handlers;
    this.#poller = new Poller(settings.client, handlers, this.report);
  }

  async run(): Promise<void> {
    const thread = (this.#thread = this.#startThread());
    let timer: NodeJS.Timeout | undefined;
    try {
      await this.#until(() => this.#isDraining);
      this.#post({ type: 'drain' });
      this.#poller.drain();
      this.#fillSlots();
      timer = setTimeout(() => {
        this.#attempts.forEach((attempt) => attempt.release());
        timer = setTimeout(() => this.#reportSlowDrain(), this.#settings.hungAfter * 1000);
      }, this.#settings.drainTimeout * 1000);
      await this.#until(() => this.#isDrained);
      this.#post({ type: 'flush' });
      await this.#until(() => this.#isFlushed);
    } finally {
      clearTimeout(timer);
      await thread.terminate();
      this.#thread = undefined;
      this.#stepRequests.forEach((resolve) => resolve(WORKER_STOPPED));
    }
    if (this.#crash) throw this.#crash;
  }

  drain(): void {
    this.#isDraining = true;
    this.#wake();
  }

  async #until(condition: () => boolean): Promise<void> {
    while (!condition() && !this.#crash) await new Promise<void>((resolve) => (this.#wake = resolve));
  }

  #startThread(): Thread {
    const { client, name, queues, weights, labels, concurrency, lease, hungAfter } = this.#settings;
    const hasTokenFunction = typeof client.token === 'function';
    const settings = hasTokenFunction ? { ...client, token: undefined } : client;
    const workerData: ThreadData = {
      settings,
      hasTokenFunction,
      worker: name,
      queues,
      weights,
      labels,
      concurrency,
      leaseMs: lease * 1000,
      hungAfterMs: hungAfter * 1000,
      isStarting: this.#isStarting,
      logBacklog: this.#logBacklog,
    };
    // The process's own flags, such as --import or --input-type, are meant for the application.
    const thread = withoutPreloads(() => new Thread(THREAD_SOURCE, { eval: true, workerData, execArgv: [] }));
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

  readonly #stepChannel: StepChannel = {
    isDraining: () => this.#isDraining,
    send: (key, item) =>
      new Promise((resolve) => {
        if (!this.#thread) return resolve(WORKER_STOPPED);
        const id = ++this.#lastStepRequest;
        try {
          this.#post({ type: 'steps', key, id, item });
          this.#stepRequests.set(id, resolve);
        } catch (error) {
          // A value is nested too deeply to be copied.
          resolve({ error: describe(error), isInvalid: true });
        }
      }),
  };

  #permit(): void {
    if (!this.#isDraining) this.#post({ type: 'permit', fields: this.#poller.fields });
  }

  async #poll(request: ClaimRequest): Promise<void> {
    this.#post({ type: 'polled', id: request.claim_id as string, ...(await this.#poller.poll(request)) });
  }

  #accept(offer: Offer): void {
    this.#free(offer.freed);
    // A handler may have been added since the last permit.
    if (offer.fields.handlers !== this.#poller.fields.handlers) this.#permit();
    for (const index of offer.runs.keys()) this.#waiting.push({ offer, index });
    this.#fillSlots();
  }

  /** Gives the free slots to waiting runs. In a drain, it declines them all. */
  #fillSlots(): void {
    const unconfirmed: number[] = [];
    while (this.#waiting.length > 0 && (this.#slots.size < this.#settings.concurrency || this.#isDraining)) {
      const { offer, index } = this.#waiting.shift() as Waiting;
      const { runs, cells, fields } = offer;
      const { key, claimed, mayStart } = runs[index] as Offer['runs'][number];
      if (!take(cells, index)) continue;
      const attempt = new Attempt(
        key,
        claimed,
        () => Atomics.load(cells, index),
        this.#post,
        this.#logBacklog,
        this.report,
      );
      this.#attempts.set(key, attempt);
      const refusal = this.#refusal(claimed, fields);
      if (refusal) {
        attempt.finish(refusal);
        continue;
      }
      this.#slots.add(key);
      if (mayStart) this.#start(key);
      else unconfirmed.push(key);
    }
    if (unconfirmed.length > 0) this.#post({ type: 'confirm', keys: unconfirmed });
  }

  /** Returns the result for a run that must not start here. `fields` are those of its claim. */
  #refusal(claimed: ClaimedRun, fields: HandlerFields): Result | undefined {
    if (this.#isDraining) return { result: 'decline' };
    const earlier = this.#executing.get(claimed.run);
    if (earlier) {
      this.report(
        new Error(`run ${claimed.run} returns to its queue: attempt ${earlier.claimed.attempt} still executes here`),
      );
      return { result: 'release', retry: earlier.isAbandoned ? ABANDONED_DELAY : STOPPING_DELAY };
    }
    const found = this.#handlers.find(claimed);
    // A plain handler would do the steps again, under other keys. A durable one may be newer than the claim.
    if (found && (found.durable ? fields.durable : !claimed.journal)) return undefined;
    const lack = !found ? 'has no handler' : found.durable ? 'gets no journal from its node' : 'has no durable handler';
    this.report(
      new Error(
        `worker "${this.#settings.name}" ${lack} for ${subjectOf(claimed)}, and leaves its runs to other workers`,
      ),
    );
    return { result: 'decline', unhandled: true };
  }

  #onMessage(message: FromThread): void {
    switch (message.type) {
      case 'offer':
        return this.#accept(message);
      case 'needPermit':
        return this.#permit();
      case 'drain':
        return this.drain();
      case 'drained':
        this.#isDrained = true;
        return this.#wake();
      case 'flushed':
        this.#isFlushed = true;
        return this.#wake();
      case 'start':
        return message.keys.forEach((key) => this.#start(key));
      case 'free':
        return this.#free(message.keys);
      case 'abandon':
        return this.#abandon(message.key);
      case 'verdict':
        return this.#attempts.get(message.key)?.setVerdict(message.verdict);
      case 'stop':
        return this.#attempts.get(message.key)?.stop(message.reason);
      case 'saved':
        return this.#attempts.get(message.key)?.settleCheckpoints(message.number, message.error);
      case 'stepsAnswer':
        this.#stepRequests.get(message.id)?.(message.answer);
        return void this.#stepRequests.delete(message.id);
      case 'needToken':
        return void this.#supplyToken();
      case 'poll':
        return void this.#poll(message.request);
      case 'error':
        return this.report(new Error(message.message));
    }
  }

  #free(keys: number[]): void {
    for (const key of keys) {
      const attempt = this.#attempts.get(key);
      this.#attempts.delete(key);
      this.#slots.delete(key);
      attempt?.settleCheckpoints(Infinity, 'the attempt has ended');
      attempt?.reportEnd();
    }
    this.#fillSlots();
  }

  #abandon(key: number): void {
    this.#post({ type: 'abandoned' });
    const attempt = this.#attempts.get(key) as Attempt;
    this.#free([key]);
    const { run, task } = attempt.claimed;
    if (this.#executing.get(run) !== attempt) return;
    attempt.isAbandoned = true;
    const late = `has not ended ${this.#settings.hungAfter} s after its ${attempt.hasTimedOut ? 'timeout' : 'lease'}`;
    this.report(new Error(`the handler of run ${run} (task "${task}") ${late}: the worker continues without it`));
  }

  #reportSlowDrain(): void {
    for (const [run, { isAbandoned }] of this.#executing) {
      if (!isAbandoned) this.report(new Error(`the drain waits for run ${run}, whose handler ignores its signal`));
    }
  }

  #start(key: number): void {
    if (this.#confirmed.push(key) === 1) void this.#startHandlers();
  }

  /** Starts one handler in each turn of the event loop, so that results and signals pass between blocking handlers. */
  async #startHandlers(): Promise<void> {
    while (this.#confirmed.length > 0) {
      await setImmediate();
      const key = this.#confirmed.shift() as number;
      if (this.#confirmed.length > 0) Atomics.store(this.#isStarting, 0, 1);
      // An attempt can be abandoned before its start, if the event loop was blocked.
      const attempt = this.#attempts.get(key);
      if (attempt) void this.#runHandler(attempt).then((result) => this.#finish(key, attempt, result));
    }
    if (Atomics.load(this.#isStarting, 0) === 0) return;
    // The last handler's result comes first, if it is ready at once.
    await setImmediate();
    if (this.#confirmed.length > 0) return;
    Atomics.store(this.#isStarting, 0, 0);
    Atomics.notify(this.#isStarting, 0);
  }

  async #runHandler(attempt: Attempt): Promise<Result> {
    if (this.#isDraining || attempt.cancelled) return { result: 'decline' };
    const { claimed } = attempt;
    this.#executing.set(claimed.run, attempt);
    try {
      return await attempt.run(
        this.#handlers.find(claimed) as Registered,
        this.#handlers.middleware,
        this.#stepChannel,
      );
    } finally {
      this.#executing.delete(claimed.run);
    }
  }

  #finish(key: number, attempt: Attempt, result: Result): void {
    attempt.finish(result);
    this.#slots.delete(key);
    this.#fillSlots();
  }

  async #supplyToken(): Promise<void> {
    const { token } = this.#settings.client;
    try {
      this.#post({ type: 'token', token: typeof token === 'function' ? await token() : token });
    } catch (error) {
      this.#post({ type: 'token', error: describe(error) });
    }
  }

  /** Passes an error to `onError`, unless it has had the same one recently. */
  readonly report = (error: Error): void => {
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
