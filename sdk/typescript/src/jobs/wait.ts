// Waits for runs to end. No caller may have to wait for another caller's run.
import { rejectUnknown } from '../checks.js';
import { CampanileError, warn } from '../errors.js';
import type { Operations } from '../generated/operations.js';
import type { RunView } from '../generated/types.js';
import { failureKind } from '../http/response.js';
import { failedToConnect } from '../http/transport.js';
import { Turns } from '../http/turns.js';
import { pause, toMilliseconds, type Duration } from '../time.js';

export interface WaitOptions {
  /** After this time the wait throws `wait_timeout`, and the run continues. Default: no limit. */
  timeout?: Duration;
  signal?: AbortSignal;
}

/** Each long poll holds a connection. Further callers poll. */
const MAX_LONG_POLLS = 64;
/** Thousands of callers must not crowd out the other work of the process or of the node. */
const MAX_SHORT_POLLS = 4;
const LONG_POLL_MS = 30_000;
const MIN_LONG_POLL_MS = 250;
const MAX_CALL_MS = 45_000;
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
  /** Whether an outage has been logged, and no poll has succeeded since. */
  #isInOutage = false;

  /** `client` must not back off, so that each failure is seen here. */
  constructor(client: Operations) {
    this.#client = client;
  }

  async wait(id: string, { timeout, signal, ...rest }: WaitOptions): Promise<RunView> {
    rejectUnknown(rest);
    const deadline = performance.now() + (timeout === undefined ? Infinity : toMilliseconds('timeout', timeout));
    let pollMs = LONG_POLL_MS;
    let run: RunView | undefined;
    let failure: CampanileError | undefined;
    for (let interval = FIRST_INTERVAL_MS; ; interval = Math.min(interval * 1.5, MAX_INTERVAL_MS)) {
      const askedAt = performance.now();
      const leftMs = Math.max(deadline - askedAt, 0);
      // After a failure, a short poll tells an outage from a proxy that cuts long ones.
      const isLong = !failure && leftMs > 0 && this.#longPolls < MAX_LONG_POLLS;
      try {
        const answer = await (isLong
          ? this.#longPoll(id, pollMs, leftMs, signal)
          : this.#shortPoll(id, deadline, signal));
        if (answer) {
          run = answer;
          failure = undefined;
          this.#isInOutage = false;
        }
      } catch (error) {
        if (!(error instanceof CampanileError)) throw error;
        if (!isTemporary(error)) throw error;
        failure = error;
        if (isLong && isCut(error)) {
          pollMs = Math.max(Math.min(pollMs, performance.now() - askedAt) / 2, MIN_LONG_POLL_MS);
        } else if (!this.#isInOutage) {
          this.#isInOutage = true;
          warn(`the cluster is unavailable, and the wait for run ${id} continues: ${error.message}`);
        }
      }
      if (run?.finished_at) return run;
      signal?.throwIfAborted();
      if (performance.now() >= deadline) {
        if (failure)
          throw new CampanileError('wait_timeout', `run ${id} was not read in time: ${failure.message}`, {
            cause: failure,
          });
        throw new CampanileError('wait_timeout', `run ${id} ${run ? `is still ${run.state}` : 'was not read in time'}`);
      }
      const nextAt = Math.max(askedAt + interval, performance.now() + (failure?.retryAfter ?? 0) * 1000);
      await pause(Math.min(Math.min(nextAt, deadline) - performance.now(), MAX_TIMER_MS), signal);
    }
  }

  async #longPoll(id: string, pollMs: number, leftMs: number, signal: AbortSignal | undefined): Promise<RunView> {
    this.#longPolls++;
    try {
      const wait = { milliseconds: Math.min(leftMs, pollMs) };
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

/** Returns the seconds for a poll. */
function callTimeout(leftMs: number): number {
  return Math.min(leftMs + ANSWER_MS, MAX_CALL_MS) / 1000;
}

function isTemporary({ code, status = 0 }: CampanileError): boolean {
  if (code === 'invalid_response') return status >= 500 || status === 408 || status === 429;
  return code === 'unreachable' || failureKind(code) !== 'permanent' || [502, 503, 504].includes(status);
}

/** Returns whether something on the way may have ended a poll because it took too long. */
function isCut({ code, status, cause }: CampanileError): boolean {
  if (code === 'unreachable') return !failedToConnect(cause);
  return status === 504 || (code === 'invalid_response' && status !== 429 && status !== 503);
}
