// The lease thread's side of durable functions: it sends their steps, also while a body blocks the event loop. Those
// that come while a request is in flight share the next one.
//
// A lone run must never wait for company, and no run's item may fail another run.
import { CampanileError, describe } from '../errors.js';
import type { Operations } from '../generated/operations.js';
import type { StepReport } from '../generated/types.js';
import { pause } from '../time.js';
import type { Lease } from './lease.js';
import { now, type FromThread, type StepsAnswer, type StepsItem, type ThreadData } from './messages.js';
import { isRejectedBody } from './support.js';

const RETRY_DELAY_MS = 250;
const MAX_STEPS = 250;
/** Of the steps in one request. The rest of the body limit is for other fields. */
const MAX_BYTES = 768 << 10;

interface Entry {
  id: number;
  lease: Lease;
  item: StepsItem;
  addedAt: number;
}

/** Removes as many from the start of a list as one request holds, and at least one. */
export function takeBatch<Item>(list: Item[], stepsOf: (item: Item) => StepReport[]): Item[] {
  let count = 0;
  let bytes = 0;
  const end = list.findIndex((item, index) => {
    const steps = stepsOf(item);
    count += steps.length || 1;
    bytes += Buffer.byteLength(JSON.stringify(steps));
    return index > 0 && (count > MAX_STEPS || bytes > MAX_BYTES);
  });
  return list.splice(0, end < 0 ? list.length : end);
}

export class StepSender {
  readonly #client: Operations;
  readonly #worker: string;
  readonly #timeout: number;
  readonly #post: (message: FromThread) => void;
  readonly #waiting: Entry[] = [];
  #isSending = false;

  constructor(client: Operations, { worker, leaseMs }: ThreadData, post: (message: FromThread) => void) {
    this.#client = client;
    this.#worker = worker;
    this.#timeout = Math.max(leaseMs / 3000, 5);
    this.#post = post;
  }

  add(id: number, lease: Lease | undefined, item: StepsItem): void {
    if (!lease) return this.#answer(id, { error: 'the worker no longer holds the run' });
    this.#waiting.push({ id, lease, item, addedAt: now() });
    if (!this.#isSending) void this.#sendWaiting();
  }

  async #sendWaiting(): Promise<void> {
    this.#isSending = true;
    while (this.#waiting.length > 0) await this.#send(takeBatch(this.#waiting, ({ item }) => item.steps ?? []));
    this.#isSending = false;
  }

  async #send(batch: Entry[]): Promise<void> {
    const request = { worker: this.#worker, runs: batch.map(({ lease, item }) => ({ ...lease.held, ...item })) };
    try {
      const { runs } = await this.#client.storeSteps(request, { timeout: this.#timeout });
      batch.forEach(({ id }, index) => this.#answer(id, runs[index] ?? { error: 'the answer is incomplete' }));
    } catch (error) {
      const isInvalid = isRejectedBody(error);
      // A proxy may be restarting. One that goes on refusing steps, but no heartbeats, must not hold the run for ever.
      const isProxy = !isInvalid && error instanceof CampanileError && error.code === 'invalid_response';
      const isPassing = !isInvalid && mayPass(error);
      for (const entry of batch) {
        const { lease, addedAt } = entry;
        const isRepeated = isPassing || (isProxy && now() - addedAt < lease.durationMs);
        if (isInvalid && batch.length > 1) await this.#send([entry]);
        else if (isRepeated && !lease.isLost && now() < lease.expiresAt) this.#waiting.push(entry);
        else this.#answer(entry.id, { error: describe(error), isInvalid });
      }
      if (!isPassing && !isProxy) return;
      this.#post({ type: 'error', message: `a request for steps failed: ${describe(error)}` });
      await pause(RETRY_DELAY_MS);
    }
  }

  #answer(id: number, answer: StepsAnswer): void {
    this.#post({ type: 'stepsAnswer', id, answer });
  }
}

/** A token may be replaced in a moment. */
function mayPass(error: unknown): boolean {
  if (!(error instanceof CampanileError)) return false;
  return error.retryable || error.status === 401 || error.code === 'token_unavailable';
}
