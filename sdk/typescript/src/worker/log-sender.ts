// The lease thread's side of the logs: it sends the lines of all attempts, with at most one request in flight.
//
// It must never delay a heartbeat, or hold back a result for longer than `WAIT_MS`.
import { describe, errorOfItem, type CampanileError } from '../errors.js';
import type { Operations } from '../generated/operations.js';
import type { LogLine } from '../generated/types.js';
import { LogBuffer } from './log-buffer.js';
import { now, type FromThread, type Lines, type ThreadData } from './messages.js';
import { isRejectedBody } from './resending.js';

const INTERVAL_MS = 200;
const RETRY_DELAY_MS = 1000;
/** How long a result, or a stopping worker, waits for unsent lines. */
const WAIT_MS = 1000;
const REQUEST_SECONDS = 10;
/** A request ends with the line that reaches this size as JSON. */
const REQUEST_BYTES = 512 << 10;
/** Of attempts in one request, and of ended attempts whose lines outlast a failed request. */
const MAX_ITEMS = 1000;
/** How long after an attempt the cluster accepts its lines. */
const LATE_MS = 60_000;

interface Log {
  run: string;
  token: number;
  buffer: LogBuffer;
  isRefused: boolean;
  /** When the handler ended. */
  endedAt: number;
  /** Set while the attempt's result waits for its lines. */
  waiting?: NodeJS.Timeout;
}

type Item = { log: Log; lines: LogLine[] };

export class LogSender {
  readonly #client: Operations;
  readonly #endpoints: number;
  readonly #worker: string;
  readonly #backlog: Int32Array;
  readonly #post: (message: FromThread) => void;
  /** By key. A log stays until its handler has ended and its lines are gone. */
  readonly #logs = new Map<number, Log>();
  /** Called when results have stopped waiting. */
  onRelease = (): void => undefined;
  #timer: NodeJS.Timeout | undefined;
  #dueAt = Infinity;
  #isSending = false;
  #hasFailed = false;
  #isStopping = false;

  /** `client` must try only one node in each call. */
  constructor(client: Operations, { settings, worker, logBacklog }: ThreadData, post: (message: FromThread) => void) {
    this.#client = client;
    this.#endpoints = settings.endpoints.length;
    this.#worker = worker;
    this.#backlog = logBacklog;
    this.#post = post;
  }

  add({ key, run, token, lines, size }: Lines): void {
    Atomics.sub(this.#backlog, 0, size);
    const log = this.#logs.get(key) ?? { run, token, buffer: new LogBuffer(), isRefused: false, endedAt: Infinity };
    this.#logs.set(key, log);
    if (log.isRefused) return;
    for (const line of lines) log.buffer.add(line);
    this.#sendIn(INTERVAL_MS);
  }

  /** Sends the last lines of an attempt at once. */
  end(key: number): void {
    const log = this.#logs.get(key);
    if (!log?.buffer.size) return void this.#logs.delete(key);
    log.endedAt = now();
    if (this.#hasFailed) return;
    log.waiting = setTimeout(() => this.#release(log), WAIT_MS);
    this.#sendIn(0);
  }

  holdsBack(key: number): boolean {
    return this.#logs.get(key)?.waiting !== undefined;
  }

  /** Posts `flushed` when all lines are sent, or have had their time. */
  flush(): void {
    this.#isStopping = true;
    setTimeout(() => this.#post({ type: 'flushed' }), this.#pending().length > 0 ? WAIT_MS : 0);
    this.#sendIn(0);
  }

  #pending(): [number, Log][] {
    return [...this.#logs].filter(([, { buffer }]) => buffer.size > 0);
  }

  #release(log: Log): void {
    clearTimeout(log.waiting);
    log.waiting = undefined;
    this.onRelease();
  }

  /** An earlier time that has been set stays. */
  #sendIn(delayMs: number): void {
    if (now() + delayMs >= this.#dueAt) return;
    this.#dueAt = now() + delayMs;
    if (!this.#isSending) this.#setTimer();
  }

  #setTimer(): void {
    clearTimeout(this.#timer);
    if (this.#dueAt < Infinity) this.#timer = setTimeout(() => void this.#send(), Math.max(this.#dueAt - now(), 0));
  }

  async #send(): Promise<void> {
    this.#isSending = true;
    this.#dueAt = Infinity;
    try {
      await this.#sendItems(this.#nextItems());
      this.#hasFailed = false;
    } catch (error) {
      this.#hasFailed = true;
      this.#dueAt = now() + RETRY_DELAY_MS;
      this.#report(`a log request failed: ${describe(error)}`);
      this.#dropLateLines();
    }
    for (const [key, log] of this.#logs) {
      if (log.waiting && (this.#hasFailed || log.buffer.size === 0)) this.#release(log);
      if (log.buffer.size === 0 && log.endedAt < Infinity) this.#logs.delete(key);
    }
    if (this.#pending().length === 0 && this.#isStopping) this.#post({ type: 'flushed' });
    this.#isSending = false;
    this.#setTimer();
  }

  /** Returns as many lines as one request takes. The logs take turns, after those that a result waits for. */
  #nextItems(): Item[] {
    const items: Item[] = [];
    let budget = REQUEST_BYTES;
    for (const [key, log] of this.#pending().sort(([, a], [, b]) => Number(!a.waiting) - Number(!b.waiting))) {
      const lines = [];
      for (const line of log.buffer.lines) {
        lines.push(line);
        if ((budget -= Buffer.byteLength(JSON.stringify(line))) <= 0) break;
      }
      this.#logs.delete(key);
      this.#logs.set(key, log);
      if (items.push({ log, lines }) === MAX_ITEMS || budget <= 0) {
        this.#sendIn(0);
        break;
      }
    }
    return items;
  }

  async #sendItems(items: Item[]): Promise<void> {
    if (items.length === 0) return;
    try {
      const results = await this.#request(items);
      items.forEach(({ log, lines }, index) => {
        const result = results[index];
        if (result?.code) this.#refuse(log, errorOfItem(result).message);
        else log.buffer.remove(lines.at(-1)?.number);
      });
    } catch (error) {
      if (!isRejectedBody(error)) throw error;
      // Repeating the request would hold up all other lines.
      for (const { log } of items) this.#refuse(log, describe(error));
    }
  }

  /** Tries each node at most once. */
  async #request(items: Item[]): Promise<{ code?: string | null; detail?: string | null }[]> {
    const runs = items.map(({ log: { run, token }, lines }) => ({ run, token, lines }));
    for (let left = this.#endpoints; ;) {
      try {
        return (await this.#client.appendLogs({ worker: this.#worker, runs }, { timeout: REQUEST_SECONDS })).runs;
      } catch (error) {
        if (--left === 0 || !(error as CampanileError).retryable) throw error;
      }
    }
  }

  #refuse(log: Log, reason: string): void {
    log.isRefused = true;
    log.buffer.remove();
    this.#report(`the rest of the log of run ${log.run} is dropped: ${reason}`);
  }

  #dropLateLines(): void {
    const ended = [...this.#logs.values()].filter(({ endedAt }) => endedAt < Infinity);
    for (const [index, { endedAt, buffer }] of ended.sort((a, b) => b.endedAt - a.endedAt).entries()) {
      if (index >= MAX_ITEMS || now() >= endedAt + LATE_MS) buffer.remove();
    }
  }

  #report(message: string): void {
    this.#post({ type: 'error', message });
  }
}
