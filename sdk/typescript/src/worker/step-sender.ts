// The lease thread's side of durable functions: it sends their steps, also while a body blocks the event loop. Those
// that come while a request is in flight share the next one.
//
// A lone run must never wait for company, and no run's item may fail another run.
import { describe, errorOfItem, UNKNOWN_FIELD } from '../errors.js';
import type { Operations } from '../generated/operations.js';
import type { StepReport } from '../generated/types.js';
import { pause } from '../time.js';
import type { Lease } from './lease.js';
import type { FromThread, StepsAnswer, StepsItem, ThreadData } from './messages.js';
import { AnswerTimeout, fateAfter, mayBeDueToOneItem, postResults, RETRY_DELAY_MS } from './resending.js';

const MAX_STEPS = 250;
/** Of the steps in one request. The rest of the body limit is for other fields. */
const MAX_BYTES = 768 << 10;

interface Entry {
  id: number;
  lease: Lease;
  item: StepsItem;
}

/** Removes as many from the start of a list as one request holds, and at least one. */
export function takeBatch<Item>(list: Item[], stepsOf: (item: Item) => StepReport[]): { batch: Item[]; bytes: number } {
  let count = 0;
  let bytes = 0;
  const end = list.findIndex((item, index) => {
    const steps = stepsOf(item);
    const size = Buffer.byteLength(JSON.stringify(steps));
    count += steps.length || 1;
    if (index > 0 && (count > MAX_STEPS || bytes + size > MAX_BYTES)) return true;
    bytes += size;
    return false;
  });
  return { batch: list.splice(0, end < 0 ? list.length : end), bytes };
}

export class StepSender {
  isDraining = false;
  readonly #client: Operations;
  readonly #worker: string;
  readonly #timeout: AnswerTimeout;
  readonly #post: (message: FromThread) => void;
  readonly #waiting: Entry[] = [];
  #isSending = false;

  constructor(client: Operations, { worker, leaseMs }: ThreadData, post: (message: FromThread) => void) {
    this.#client = client;
    this.#worker = worker;
    this.#timeout = new AnswerTimeout(leaseMs);
    this.#post = post;
  }

  add(id: number, lease: Lease | undefined, item: StepsItem): void {
    if (!lease) return this.#answer(id, { error: 'the worker no longer holds the run' });
    this.#waiting.push({ id, lease, item });
    if (!this.#isSending) void this.#sendWaiting();
  }

  async #sendWaiting(): Promise<void> {
    this.#isSending = true;
    while (this.#waiting.length > 0) {
      const { batch, bytes } = takeBatch(this.#waiting, ({ item }) => item.steps ?? []);
      // The answer to a read may be as large as a request.
      const mustPause = await this.#send(batch, batch.every(({ item }) => item.steps) ? bytes : MAX_BYTES);
      if (mustPause) await pause(RETRY_DELAY_MS);
    }
    this.#isSending = false;
  }

  /** Returns whether some entries wait for another request. */
  async #send(batch: Entry[], bytes: number): Promise<boolean> {
    const items = batch.map(({ lease, item }) => ({ ...lease.held, ...item }));
    try {
      const { runs } = await postResults(items, (runs) =>
        this.#timeout.call(bytes, (timeout) => this.#client.storeSteps({ worker: this.#worker, runs }, { timeout })),
      );
      let isWaiting = false;
      for (const [index, entry] of batch.entries()) {
        const answer = runs[index];
        if (answer?.code !== UNKNOWN_FIELD) this.#answer(entry.id, answer ?? { error: 'the answer is incomplete' });
        else if (this.#requeue(entry, errorOfItem(answer))) isWaiting = true;
      }
      return isWaiting;
    } catch (error) {
      const sendsAlone = batch.length > 1 && mayBeDueToOneItem(error);
      let isWaiting = false;
      for (const entry of batch) {
        if (sendsAlone ? await this.#send([entry], bytes) : this.#requeue(entry, error)) isWaiting = true;
      }
      return isWaiting;
    }
  }

  /** Returns false if the entry is given up instead. */
  #requeue(entry: Entry, error: unknown): boolean {
    const fate = entry.lease.isLost ? 'late' : fateAfter(error, entry.lease, this.isDraining);
    if (fate === 'resend') {
      this.#waiting.push(entry);
      this.#post({ type: 'error', message: `a request for steps failed: ${describe(error)}` });
    } else {
      this.#answer(entry.id, { error: describe(error), isInvalid: fate === 'rejected' });
    }
    return fate === 'resend';
  }

  #answer(id: number, answer: StepsAnswer): void {
    this.#post({ type: 'stepsAnswer', id, answer });
  }
}
