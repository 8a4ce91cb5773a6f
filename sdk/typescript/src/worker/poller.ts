// The main thread's claims. A blocked event loop sends none, and their errors reach the program whole.
import type { ClaimRequest } from '../generated/inputs.js';
import { Operations } from '../generated/operations.js';
import { DEFAULT_BACK_OFFS } from '../http/call.js';
import { nodeTransport } from '../http/node-transport.js';
import { Sender } from '../http/sender.js';
import type { Settings } from '../http/settings.js';
import { pause } from '../time.js';
import type { Handlers } from './handlers.js';
import type { HandlerFields, Polled } from './messages.js';

const RETRY_DELAY_MS = 1000;

export class Poller {
  readonly #client: Operations;
  readonly #handlers: Handlers;
  readonly #report: (error: Error) => void;
  readonly #draining = new AbortController();

  constructor(settings: Settings, handlers: Handlers, report: (error: Error) => void) {
    const sender = new Sender(settings, nodeTransport);
    this.#client = new Operations(sender.forOperations(() => ({ maxBackOffs: DEFAULT_BACK_OFFS })));
    this.#handlers = handlers;
    this.#report = report;
  }

  get fields(): HandlerFields {
    return { handlers: this.#handlers.id, durable: this.#handlers.hasDurable || undefined };
  }

  drain(): void {
    this.#draining.abort();
  }

  /** Repeats a claim until it is answered, or the worker drains. */
  async poll(request: ClaimRequest): Promise<Polled> {
    const { signal } = this.#draining;
    let hasFailed = false;
    for (; !signal.aborted; hasFailed = true) {
      const { fields } = this;
      try {
        return { claimed: await this.#client.claim({ ...request, ...fields }, { signal }), fields, hasFailed };
      } catch (error) {
        if (!signal.aborted) this.#report(error as Error);
        await pause(RETRY_DELAY_MS, signal);
      }
    }
    return { claimed: undefined, fields: this.fields, hasFailed };
  }
}
