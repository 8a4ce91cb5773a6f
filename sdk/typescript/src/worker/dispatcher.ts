// The worker's main thread: it claims runs, hands them to the lease thread, and starts their handlers.
//
// Claims are sent from here so that a blocked event loop claims nothing. A handler must never start before the first
// heartbeat has confirmed its run, and its slot is never freed while it runs.
import { randomUUID } from 'node:crypto';
import { setImmediate } from 'node:timers/promises';
import { Worker as Thread } from 'node:worker_threads';

import { Client } from '../client.js';
import { describe } from '../errors.js';
import type { Claimed, ClaimedRun } from '../generated/types.js';
import { formatSeconds, parseDuration, pause } from '../time.js';
import { Attempt, failure } from './attempt.js';
import type { Handler } from './job.js';
import { now, type FromThread, type Result, type ThreadData, type ToThread } from './messages.js';
import type { WorkerSettings } from './options.js';

const CLAIM_WAIT = '20s';
/** The wait of the first claim, and of claims while a queue is missing: only a new claim notices that it exists. */
const SHORT_CLAIM_WAIT = '1s';
/** The delay after a failed claim, and the minimum interval between empty claims. */
const RETRY_DELAY_MS = 1000;
/** The same error is reported again only after this time. */
const REPEAT_ERROR_MS = 60_000;

export class Dispatcher {
  readonly #settings: WorkerSettings;
  readonly #findHandler: (run: ClaimedRun) => Handler | undefined;
  /** The attempts that occupy a slot, from the claim until the lease thread frees them. */
  readonly #attempts = new Map<number, Attempt>();
  /** The keys of confirmed attempts whose handlers have not started. */
  readonly #confirmed: number[] = [];
  readonly #draining = new AbortController();
  #thread: Thread | undefined;
  #isReady = false;
  #crash: Error | undefined;
  #nextKey = 0;
  #lastError = { message: '', at: 0 };
  /** Wakes `run` after a change of state. */
  #wake = (): void => undefined;

  constructor(settings: WorkerSettings, findHandler: (run: ClaimedRun) => Handler | undefined) {
    this.#settings = settings;
    this.#findHandler = findHandler;
  }

  async run(): Promise<void> {
    const thread = (this.#thread = this.#startThread());
    let timer: NodeJS.Timeout | undefined;
    try {
      await this.#until(() => this.#isReady);
      await this.#claimUntilDrain();
      this.#post({ type: 'drain' });
      const release = (): void => this.#attempts.forEach((attempt) => attempt.release());
      timer = setTimeout(release, this.#settings.drainTimeout * 1000);
      await this.#until(() => this.#attempts.size === 0);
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
    const { client, name, lease } = this.#settings;
    const hasTokenFunction = typeof client.token === 'function';
    const settings = hasTokenFunction ? { ...client, token: undefined } : client;
    const workerData: ThreadData = { settings, hasTokenFunction, worker: name, leaseMs: lease * 1000 };
    // The process's own flags, such as --import or --input-type, are meant for the application.
    const thread = new Thread(new URL('./thread.js', import.meta.url), { workerData, execArgv: [] });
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
    const { name, queues, labels, lease, concurrency } = this.#settings;
    const { endpoints, ...options } = this.#settings.client;
    const client = new Client(endpoints, options);
    const { signal } = this.#draining;
    const fixed = { worker: name, queues: [...queues], labels, lease: formatSeconds(lease), capacity: concurrency };
    // The id changes only after a response, so that a repeated claim gets the same runs.
    let claimId = randomUUID();
    let wait = SHORT_CLAIM_WAIT;
    for (;;) {
      await this.#until(() => signal.aborted || this.#attempts.size < concurrency);
      if (signal.aborted) return;
      const sentAt = now();
      let claimed: Claimed;
      try {
        // If a drain abandons the claim, the cluster takes its runs back because no heartbeat confirms them.
        const max = concurrency - this.#attempts.size;
        claimed = await client.claim({ ...fixed, claim_id: claimId, max, wait }, { signal });
      } catch (error) {
        if (!signal.aborted) this.#report(error as Error);
        await pause(RETRY_DELAY_MS, signal);
        continue;
      }
      claimId = randomUUID();
      wait = claimed.refused?.length ? SHORT_CLAIM_WAIT : CLAIM_WAIT;
      this.#onClaimed(claimed);
      if (claimed.runs.length === 0) await pause(sentAt + RETRY_DELAY_MS - now(), signal);
    }
  }

  #onClaimed({ runs, beat_within, cancelled = [], refused = [], order }: Claimed): void {
    if (runs.length > 0) {
      const stopAt = new BigInt64Array(new SharedArrayBuffer(runs.length * BigInt64Array.BYTES_PER_ELEMENT));
      const held = runs.map((claimed, index) => {
        const key = this.#nextKey++;
        this.#attempts.set(key, new Attempt(key, claimed, () => Atomics.load(stopAt, index), this.#post));
        return { key, run: claimed.run, token: claimed.token };
      });
      this.#post({ type: 'hold', runs: held, stopAt, beatWithinMs: parseDuration(beat_within) });
    }
    // The heartbeat's response says whether the cancelled runs have a grace period.
    if (cancelled.length > 0) this.#post({ type: 'beat' });
    if (refused.length > 0) {
      this.#report(new Error(refused.map(({ queue, detail }) => `cannot claim from "${queue}": ${detail}`).join('; ')));
    }
    if (order === 'drain') this.drain();
  }

  #onMessage(message: FromThread): void {
    switch (message.type) {
      case 'ready':
        this.#isReady = true;
        return this.#wake();
      case 'start':
        if (this.#confirmed.push(...message.keys) === message.keys.length) void this.#startHandlers();
        return;
      case 'free':
        for (const key of message.keys) {
          this.#attempts.get(key)?.settleCheckpoints(Infinity, 'the attempt has ended');
          this.#attempts.delete(key);
        }
        return this.#wake();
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

  /** Starts one handler in each turn of the event loop, so that results and signals pass between blocking handlers. */
  async #startHandlers(): Promise<void> {
    while (this.#confirmed.length > 0) {
      await setImmediate();
      const key = this.#confirmed.shift() as number;
      void this.#runHandler(this.#attempts.get(key) as Attempt).then((result) => {
        this.#post({ type: 'finish', key, result });
      });
    }
  }

  async #runHandler(attempt: Attempt): Promise<Result> {
    if (this.#draining.signal.aborted || attempt.cancelled) return { result: 'decline' };
    const handler = this.#findHandler(attempt.claimed);
    if (handler) return attempt.run(handler, this.#report);
    const { task, workflow } = attempt.claimed;
    const subject = workflow ? `${workflow.undo ? 'the undo of ' : ''}step "${workflow.step}"` : `task "${task}"`;
    const message = `worker "${this.#settings.name}" has no handler for ${subject}`;
    this.#report(new Error(message));
    return failure(message, 'auto');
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
    if (error.message === this.#lastError.message && now() < this.#lastError.at + REPEAT_ERROR_MS) return;
    this.#lastError = { message: error.message, at: now() };
    try {
      this.#settings.onError(error);
    } catch (thrown) {
      console.error('campanile worker: onError threw', thrown);
    }
  };
}
