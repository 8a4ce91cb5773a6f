// The worker's claims: long polls for free slots, and short claims that carry results. The main thread sends the polls
// without `confirm`.
//
// A claim with `confirm` must never be abandoned, because its runs would lose an attempt. If it fails, or a drain
// aborts it, it is repeated with the same id. So is any other poll that a drain aborts, because a proxy may keep it open.
import { randomUUID } from 'node:crypto';

import { describe } from '../errors.js';
import type { ClaimRequest } from '../generated/inputs.js';
import type { Operations } from '../generated/operations.js';
import type { Claimed, CompleteRun } from '../generated/types.js';
import { formatSeconds } from '../time.js';
import { ClaimSizer, type ClaimSize } from './ahead.js';
import { now, type FromThread, type HandlerFields, type Polled, type ThreadData } from './messages.js';
import { Rotation } from './rotation.js';

const POLL_WAIT = '20s';
/** The wait of the first claim, and of claims while a queue is missing: only a new claim notices that it exists. */
const SHORT_POLL_WAIT = '1s';
/** The wait of a claim that carries results, whose answers it delays. */
const RESULTS_WAIT = '50ms';
/** Seconds for a short claim with `confirm`. It leaves time to repeat the claim before its runs lose their leases. */
const CONFIRM_TIMEOUT = 2.5;
/** The minimum interval between empty polls. */
const POLL_INTERVAL_MS = 1000;
/** After this many full claims in a row, the worker assumes a backlog. */
const BACKLOG_CLAIMS = 2;
/** How long a lease outlasts a hung handler's time, so that the worker can report the timeout. */
const REPORT_MARGIN_MS = 2000;
/** The longest `grace` that the cluster accepts. */
const MAX_GRACE_MS = 3_600_000;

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

function mostRuns({ max, ahead }: ClaimRequest): number {
  return (max as number) + (ahead ?? 0);
}

export class Claimer {
  /** Those of the main thread's handlers. */
  fields: HandlerFields = {};
  /** Whether a result has been accepted, and nothing has failed since. */
  isHealthy = false;
  /** The most runs that the claims in flight may return. */
  reserved = 0;
  pollNotBefore = 0;
  readonly sizer: ClaimSizer;
  readonly #clients: Clients;
  readonly #post: (message: FromThread) => void;
  readonly #onPolled: (answer: Answer | undefined) => void;
  readonly #fixed: Omit<ClaimRequest, 'queues'>;
  readonly #rotation: Rotation;
  readonly #draining = new AbortController();
  /** The claims that the main thread is sending, by id. */
  readonly #delegated = new Map<string, (polled: Polled) => void>();
  #pollWait = SHORT_POLL_WAIT;
  #fullClaims = 0;

  /** `onPolled` gets the end of each claim without results. Only in a drain can one end without an answer. */
  constructor(
    clients: Clients,
    { worker, queues, weights, labels, leaseMs, hungAfterMs, concurrency }: ThreadData,
    post: (message: FromThread) => void,
    onPolled: (answer: Answer | undefined) => void,
  ) {
    this.sizer = new ClaimSizer(concurrency);
    this.#clients = clients;
    this.#post = post;
    this.#onPolled = onPolled;
    const grace = formatSeconds(Math.min(hungAfterMs + REPORT_MARGIN_MS, MAX_GRACE_MS) / 1000);
    this.#fixed = { worker, labels, lease: formatSeconds(leaseMs / 1000), grace, capacity: concurrency };
    this.#rotation = new Rotation(queues, weights);
  }

  get isDraining(): boolean {
    return this.#draining.signal.aborted;
  }

  drain(): void {
    this.#draining.abort();
  }

  receive(id: string, polled: Polled): void {
    this.#delegated.get(id)?.(polled);
    this.#delegated.delete(id);
  }

  /** Waits for runs, while the worker has `held` runs and a free slot. */
  async poll(held: number): Promise<void> {
    const request = this.#reserve(held, this.#pollWait);
    const sentAt = now();
    let claimed: Claimed | undefined;
    try {
      claimed = await (request.confirm
        ? this.#clients.once.claim(request, { signal: this.#draining.signal })
        : this.#sendUntilDrain(request));
    } catch {
      return this.#recover(request);
    }
    // This spares a run only a few seconds, so it gets one try and no report.
    claimed ??= await this.#clients.once
      .claim({ ...request, wait: undefined }, { timeout: CONFIRM_TIMEOUT })
      .catch(() => undefined);
    if (claimed?.runs.length === 0) this.pollNotBefore = sentAt + POLL_INTERVAL_MS;
    this.#onPolled(this.#settle(request, sentAt, claimed));
  }

  /** Returns whether results should go with a claim. The worker has `held` other runs. */
  shouldCarry(held: number): boolean {
    const { max, ahead } = this.#size(held);
    if (this.isDraining || max + ahead === 0) return false;
    return ahead > 0 || this.#hasBacklog || this.#mayWait(held);
  }

  get #hasBacklog(): boolean {
    return this.#fullClaims >= BACKLOG_CLAIMS;
  }

  /** Later results would have to wait for the claim, so it waits only if there can be none. */
  #mayWait(held: number): boolean {
    return held === 0 && this.reserved === 0 && this.isHealthy;
  }

  /** Returns nothing if the results must go in a call of their own. A claim's error must not hold them back. */
  async carry(completions: CompleteRun[], held: number, timeout: number): Promise<Answer | undefined> {
    // In a backlog a claim needs no wait, and its time can then be measured.
    const request = this.#reserve(held, this.#mayWait(held) && !this.#hasBacklog ? RESULTS_WAIT : undefined);
    const options = { timeout: request.confirm ? CONFIRM_TIMEOUT : timeout };
    const sentAt = now();
    const startedAt = performance.now();
    try {
      const claimed = await this.#clients.once.claim({ ...request, completions }, options);
      if (!request.wait) this.sizer.noteClaim(performance.now() - startedAt);
      return this.#settle(request, sentAt, claimed);
    } catch {
      if (request.confirm) return void this.#recover(request);
      this.isHealthy = false;
      // The cluster takes back any runs of this claim, because no heartbeat confirms them.
      return this.#settle(request, sentAt, undefined);
    }
  }

  /** Runs that are claimed ahead must not take the slots of a claim in flight, whose runs perhaps may not wait. */
  #size(held: number): ClaimSize {
    return this.sizer.size(held + this.reserved, this.isHealthy && this.reserved === 0);
  }

  #reserve(held: number, wait: string | undefined): ClaimRequest {
    const { max, ahead } = this.#size(held);
    this.reserved += max + ahead;
    return {
      ...this.#fixed,
      queues: this.#rotation.order,
      handlers: this.fields.handlers,
      durable: this.fields.durable,
      claim_id: randomUUID(),
      confirm: this.isHealthy || undefined,
      max,
      ahead: ahead || undefined,
      wait,
    };
  }

  #settle(request: ClaimRequest, sentAt: number, claimed: Claimed | undefined): Answer | undefined {
    this.reserved -= mostRuns(request);
    this.#fullClaims = claimed?.runs.length === mostRuns(request) ? this.#fullClaims + 1 : 0;
    if (!claimed) return undefined;
    this.#rotation.charge(request.queues[0], claimed.runs.length);
    const refusals = (claimed.refused ?? []).map(({ queue, detail }) => `cannot claim from "${queue}": ${detail}`);
    if (refusals.length > 0) this.#post({ type: 'error', message: refusals.join('; ') });
    this.#pollWait = refusals.length > 0 ? SHORT_POLL_WAIT : POLL_WAIT;
    return { request, sentAt, claimed };
  }

  /** Gets the runs that a claim with `confirm` may have taken. Even a node's error does not rule that out. */
  async #recover(request: ClaimRequest): Promise<void> {
    this.isHealthy = false;
    this.#fullClaims = 0;
    const repeat = { ...request, confirm: undefined, wait: undefined };
    const sentAt = now();
    const send = (): Promise<Claimed> => this.#clients.retrying.claim(repeat, { timeout: CONFIRM_TIMEOUT });
    let claimed: Claimed | undefined;
    // The first repeat must not wait for a blocked main thread.
    if (!this.isDraining) claimed = await send().catch(() => this.#sendUntilDrain(repeat));
    claimed ??= await send().catch((error: unknown) => void this.#post({ type: 'error', message: describe(error) }));
    const { handlers, durable } = repeat;
    this.#onPolled(this.#settle({ ...request, handlers, durable }, sentAt, claimed));
  }

  /** Lets the main thread repeat a claim until it is answered. `request` gets the `fields` that were sent. */
  async #sendUntilDrain(request: ClaimRequest): Promise<Claimed | undefined> {
    const { claimed, fields, hasFailed } = await new Promise<Polled>((resolve) => {
      this.#delegated.set(request.claim_id as string, resolve);
      this.#post({ type: 'poll', request });
    });
    if (hasFailed) this.isHealthy = false;
    this.fields = fields;
    Object.assign(request, fields);
    return claimed;
  }
}
