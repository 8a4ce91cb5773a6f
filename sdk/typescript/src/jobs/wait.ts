// Waits for runs to end. No caller may have to wait for another caller's run.
import { rejectUnknown } from '../checks.js';
import { CampanileError, isUnsupported } from '../errors.js';
import type { Operations } from '../generated/operations.js';
import type { RunView } from '../generated/types.js';
import { Turns } from '../http/turns.js';
import { pause, toMilliseconds, type Duration } from '../time.js';

export interface WaitOptions {
  /** After this time the wait throws `wait_timeout`, and the run continues. Default: no limit. */
  timeout?: Duration;
  signal?: AbortSignal;
}

/** Each long poll holds a connection. Further callers poll, as all do if the node is too old for long polls. */
const MAX_LONG_POLLS = 64;
/** Thousands of callers must not crowd out the other work of the process or of the node. */
const MAX_SHORT_POLLS = 4;
const LONG_POLL_MS = 30_000;
/** The time for the answer of the last poll to arrive. */
const ANSWER_MS = 5000;
/** The least time between two polls grows within these bounds. */
const FIRST_INTERVAL_MS = 50;
const MAX_INTERVAL_MS = 2000;
const MAX_TIMER_MS = 2 ** 31 - 1;

export class RunWaiter {
  readonly #client: Operations;
  readonly #shortPolls = new Turns(MAX_SHORT_POLLS);
  #longPolls = 0;

  constructor(client: Operations) {
    this.#client = client;
  }

  async wait(id: string, { timeout, signal, ...rest }: WaitOptions): Promise<RunView> {
    rejectUnknown(rest);
    const deadline = performance.now() + (timeout === undefined ? Infinity : toMilliseconds('timeout', timeout));
    let nodeCanWait = true;
    let run: RunView | undefined;
    for (let interval = FIRST_INTERVAL_MS; ; interval = Math.min(interval * 1.5, MAX_INTERVAL_MS)) {
      const askedAt = performance.now();
      const leftMs = Math.max(deadline - askedAt, 0);
      const isLong = nodeCanWait && leftMs > 0 && this.#longPolls < MAX_LONG_POLLS;
      try {
        run = (await (isLong ? this.#longPoll(id, leftMs, signal) : this.#shortPoll(id, deadline, signal))) ?? run;
      } catch (error) {
        if (!isLong || !(error instanceof CampanileError && isUnsupported(error.code))) throw error;
        nodeCanWait = false;
        continue;
      }
      if (run?.finished_at) return run;
      signal?.throwIfAborted();
      if (performance.now() >= deadline) {
        throw new CampanileError('wait_timeout', `run ${id} ${run ? `is still ${run.state}` : 'was not read in time'}`);
      }
      await pause(Math.min(askedAt + interval, deadline) - performance.now(), signal);
    }
  }

  async #longPoll(id: string, leftMs: number, signal: AbortSignal | undefined): Promise<RunView> {
    this.#longPolls++;
    try {
      const wait = { milliseconds: Math.min(leftMs, LONG_POLL_MS) };
      return await this.#client.getRun(id, { wait, signal, timeout: callTimeout(leftMs) });
    } finally {
      this.#longPolls--;
    }
  }

  /** Returns nothing if its turn does not come in time. */
  async #shortPoll(id: string, deadline: number, signal: AbortSignal | undefined): Promise<RunView | undefined> {
    const leftMs = (): number => Math.max(deadline - performance.now(), 0);
    if (!(await this.#shortPolls.take(signal, Math.min(leftMs() + ANSWER_MS, MAX_TIMER_MS)))) return undefined;
    try {
      return await this.#client.getRun(id, { signal, timeout: callTimeout(leftMs()) });
    } finally {
      this.#shortPolls.release();
    }
  }
}

/** Returns the seconds for a poll, if the wait ends too soon for the client's usual timeout. */
function callTimeout(leftMs: number): number | undefined {
  return leftMs < LONG_POLL_MS ? (leftMs + ANSWER_MS) / 1000 : undefined;
}
