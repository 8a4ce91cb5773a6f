// The lease thread's claims: long polls for free slots, and short claims that carry results.
//
// A claim with `confirm` must never be abandoned, because its runs would lose an attempt. If it fails, or a drain
// aborts it, it is repeated with the same id.
import { randomUUID } from 'node:crypto';

import { CampanileError, describe } from '../errors.js';
import type { ClaimRequest } from '../generated/inputs.js';
import type { Operations } from '../generated/operations.js';
import type { Claimed, CompleteRun } from '../generated/types.js';
import { formatSeconds, pause } from '../time.js';
import { now, type FromThread, type ThreadData } from './messages.js';
import { rotation } from './rotation.js';
import { FieldSupport } from './support.js';

const POLL_WAIT = '20s';
/** The wait of the first claim, and of claims while a queue is missing: only a new claim notices that it exists. */
const SHORT_POLL_WAIT = '1s';
/** The wait of a claim that carries results, whose answers it delays. */
const RESULTS_WAIT = '50ms';
/** Seconds for a short claim with `confirm`. It leaves time to repeat the claim before its runs lose their leases. */
const CONFIRM_TIMEOUT = 2.5;
/** The delay after a failed claim, and the minimum interval between empty polls. */
const RETRY_DELAY_MS = 1000;
/** So many claims in a row that get all they ask for suggest that more runs are waiting. */
const BACKLOG_CLAIMS = 2;

/** Two clients that prefer the same node. `once` does not repeat a failed call. */
export interface Clients {
  retrying: Operations;
  once: Operations;
}

export interface Answer {
  /** The claim as it was first sent. */
  request: ClaimRequest;
  sentAt: number;
  claimed: Claimed;
}

export class Claimer {
  /** The id of the main thread's handlers. */
  handlers: string | undefined;
  /** Whether a result has been accepted, and nothing has failed since. */
  isHealthy = false;
  /** The slots that the claims in flight may fill. */
  reserved = 0;
  pollNotBefore = 0;
  readonly #clients: Clients;
  readonly #post: (message: FromThread) => void;
  readonly #onPolled: (answer: Answer | undefined) => void;
  readonly #fixed: Omit<ClaimRequest, 'queues'>;
  readonly #nextQueues: () => string[];
  readonly #draining = new AbortController();
  readonly #handlersField = new FieldSupport();
  readonly #completionsField = new FieldSupport();
  readonly #confirmField = new FieldSupport();
  #pollWait = SHORT_POLL_WAIT;
  #fullClaims = 0;

  /** `onPolled` gets the end of each claim without results. Only in a drain can one end without an answer. */
  constructor(
    clients: Clients,
    { worker, queues, weights, labels, leaseMs, concurrency }: ThreadData,
    post: (message: FromThread) => void,
    onPolled: (answer: Answer | undefined) => void,
  ) {
    this.#clients = clients;
    this.#post = post;
    this.#onPolled = onPolled;
    this.#fixed = { worker, labels, lease: formatSeconds(leaseMs / 1000), capacity: concurrency };
    this.#nextQueues = rotation(queues, weights);
  }

  get isDraining(): boolean {
    return this.#draining.signal.aborted;
  }

  get #mayConfirm(): boolean {
    return this.isHealthy && this.#confirmField.isLikely;
  }

  drain(): void {
    this.#draining.abort();
  }

  /** Waits for up to `max` runs. */
  async poll(max: number): Promise<void> {
    const request = this.#reserve(max, this.#pollWait);
    const sentAt = now();
    let claimed: Claimed | undefined;
    try {
      claimed = await (request.confirm
        ? this.#clients.once.claim(request, { signal: this.#draining.signal })
        : this.#sendUntilDrain(request));
    } catch (error) {
      return this.#recover(request, error);
    }
    if (claimed?.runs.length === 0) this.pollNotBefore = sentAt + RETRY_DELAY_MS;
    this.#onPolled(this.#settle(request, sentAt, claimed));
  }

  /** Returns whether results should go with a claim. `areLast`: the worker holds no other runs. */
  shouldCarry(areLast: boolean): boolean {
    if (this.isDraining || !this.#completionsField.isLikely) return false;
    return this.#fullClaims >= BACKLOG_CLAIMS || this.#mayWait(areLast);
  }

  /** Later results would have to wait for the claim, so it waits only if there can be none. */
  #mayWait(areLast: boolean): boolean {
    return areLast && this.reserved === 0 && this.#mayConfirm;
  }

  /** Returns nothing if the results must go in a call of their own. A claim's error must not hold them back. */
  async carry(completions: CompleteRun[], max: number, areLast: boolean, timeout: number): Promise<Answer | undefined> {
    const request = this.#reserve(max, this.#mayWait(areLast) ? RESULTS_WAIT : undefined);
    const options = { timeout: request.confirm ? CONFIRM_TIMEOUT : timeout };
    const sentAt = now();
    try {
      return this.#settle(request, sentAt, await this.#clients.once.claim({ ...request, completions }, options));
    } catch (error) {
      if (request.confirm) return void this.#recover(request, error);
      this.isHealthy = false;
      if (!completions.some(({ unreadable }) => unreadable)) {
        this.#completionsField.isRejectedBy((error as CampanileError).code);
      }
      // The cluster takes back any runs of this claim, because no heartbeat confirms them.
      return this.#settle(request, sentAt, undefined);
    }
  }

  #reserve(max: number, wait: string | undefined): ClaimRequest {
    this.reserved += max;
    return {
      ...this.#fixed,
      queues: this.#nextQueues(),
      handlers: this.#handlersField.isLikely ? this.handlers : undefined,
      claim_id: randomUUID(),
      confirm: this.#mayConfirm || undefined,
      max,
      wait,
    };
  }

  #settle(request: ClaimRequest, sentAt: number, claimed: Claimed | undefined): Answer | undefined {
    this.reserved -= request.max as number;
    this.#fullClaims = claimed?.runs.length === request.max ? this.#fullClaims + 1 : 0;
    if (!claimed) return undefined;
    const refusals = (claimed.refused ?? []).map(({ queue, detail }) => `cannot claim from "${queue}": ${detail}`);
    if (refusals.length > 0) this.#post({ type: 'error', message: refusals.join('; ') });
    this.#pollWait = refusals.length > 0 ? SHORT_POLL_WAIT : POLL_WAIT;
    return { request, sentAt, claimed };
  }

  /** Gets the runs that a claim with `confirm` may have taken. Even a node's error does not rule that out. */
  async #recover(request: ClaimRequest, error: unknown): Promise<void> {
    this.isHealthy = false;
    this.#fullClaims = 0;
    this.#confirmField.isRejectedBy((error as CampanileError).code);
    const repeat = { ...request, confirm: undefined, wait: undefined };
    const sentAt = now();
    const claimed =
      (await this.#sendUntilDrain(repeat)) ??
      (await this.#clients.retrying
        .claim(repeat, { timeout: CONFIRM_TIMEOUT })
        .catch((error: unknown) => void this.#report(error)));
    this.#onPolled(this.#settle({ ...request, handlers: repeat.handlers }, sentAt, claimed));
  }

  /** Repeats a claim until it is answered. It removes `handlers` from `request` if the cluster does not know that. */
  async #sendUntilDrain(request: ClaimRequest): Promise<Claimed | undefined> {
    const { signal } = this.#draining;
    while (!signal.aborted) {
      try {
        return await this.#clients.retrying.claim(request, { signal });
      } catch (error) {
        this.isHealthy = false;
        if (request.handlers && this.#handlersField.isRejectedBy((error as CampanileError).code)) {
          request.handlers = undefined;
        } else if (!signal.aborted) {
          this.#report(error);
          await pause(RETRY_DELAY_MS, signal);
        }
      }
    }
    return undefined;
  }

  #report(error: unknown): void {
    if (!(error instanceof CampanileError)) return this.#post({ type: 'error', message: describe(error) });
    const { code, detail, status, problem, retryAfter } = error;
    this.#post({ type: 'claimFailed', code, detail, status, problem, retryAfter });
  }
}
