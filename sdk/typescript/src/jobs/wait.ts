// Waits for runs to end. No caller may have to wait for another caller's run.
import { rejectUnknown } from '../checks.js';
import { CampanileError, isUnsupported } from '../errors.js';
import type { Operations } from '../generated/operations.js';
import type { RunView } from '../generated/types.js';
import type { CallOptions } from '../http/call.js';
import { pause, toMilliseconds, type Duration } from '../time.js';

export interface WaitOptions {
  /** After this time the wait throws `wait_timeout`, and the run continues. Default: no limit. */
  timeout?: Duration;
  signal?: AbortSignal;
}

/** Each long poll holds a connection. Further callers poll, as all do if the node is too old for long polls. */
const MAX_LONG_POLLS = 64;
const LONG_POLL_MS = 30_000;
/** The time for the answer of the last poll to arrive. */
const ANSWER_MS = 5000;
/** The least time between two polls grows within these bounds. */
const FIRST_INTERVAL_MS = 50;
const MAX_INTERVAL_MS = 2000;

export class RunWaiter {
  readonly #client: Operations;
  #longPolls = 0;

  constructor(client: Operations) {
    this.#client = client;
  }

  async wait(id: string, { timeout, signal, ...rest }: WaitOptions): Promise<RunView> {
    rejectUnknown(rest);
    const deadline = performance.now() + (timeout === undefined ? Infinity : toMilliseconds('timeout', timeout));
    let nodeCanWait = true;
    for (let interval = FIRST_INTERVAL_MS; ; interval = Math.min(interval * 1.5, MAX_INTERVAL_MS)) {
      const askedAt = performance.now();
      const leftMs = Math.max(deadline - askedAt, 0);
      const waitMs = nodeCanWait && this.#longPolls < MAX_LONG_POLLS ? Math.min(leftMs, LONG_POLL_MS) : 0;
      const callTimeout = leftMs < LONG_POLL_MS ? (leftMs + ANSWER_MS) / 1000 : undefined;
      let run: RunView;
      try {
        run = await this.#poll(id, waitMs, { signal, timeout: callTimeout });
      } catch (error) {
        if (waitMs === 0 || !(error instanceof CampanileError && isUnsupported(error.code))) throw error;
        nodeCanWait = false;
        continue;
      }
      if (run.finished_at) return run;
      if (performance.now() >= deadline) throw new CampanileError('wait_timeout', `run ${id} is still ${run.state}`);
      await pause(Math.min(askedAt + interval, deadline) - performance.now(), signal);
    }
  }

  async #poll(id: string, waitMs: number, options: CallOptions): Promise<RunView> {
    if (waitMs === 0) return this.#client.getRun(id, options);
    this.#longPolls++;
    try {
      return await this.#client.getRun(id, { ...options, wait: { milliseconds: waitMs } });
    } finally {
      this.#longPolls--;
    }
  }
}
