// The main thread's claims. The program's mocks, proxies and tracing see them, and a blocked event loop sends none.
import type { CampanileError } from '../errors.js';
import type { ClaimRequest } from '../generated/inputs.js';
import { Operations } from '../generated/operations.js';
import { DEFAULT_BACK_OFFS } from '../http/call.js';
import { Sender } from '../http/sender.js';
import type { Settings } from '../http/settings.js';
import { pause } from '../time.js';
import type { Handlers } from './handlers.js';
import type { Polled } from './messages.js';
import { FieldSupport } from './support.js';

const RETRY_DELAY_MS = 1000;

export class Poller {
  readonly #client: Operations;
  readonly #handlers: Handlers;
  readonly #report: (error: Error) => void;
  readonly #draining = new AbortController();
  readonly #handlersField = new FieldSupport();

  constructor(settings: Settings, handlers: Handlers, report: (error: Error) => void) {
    this.#client = new Operations(new Sender(settings).forOperations(() => ({ maxBackOffs: DEFAULT_BACK_OFFS })));
    this.#handlers = handlers;
    this.#report = report;
  }

  /** The id of the handlers, unless the cluster does not know that field. */
  get handlersId(): string | undefined {
    return this.#handlersField.isLikely ? this.#handlers.id : undefined;
  }

  drain(): void {
    this.#draining.abort();
  }

  /** Repeats a claim until it is answered, or the worker drains. */
  async poll(request: ClaimRequest): Promise<Polled> {
    const { signal } = this.#draining;
    let hasFailed = false;
    for (; !signal.aborted; hasFailed = true) {
      const handlers = this.handlersId;
      try {
        return { claimed: await this.#client.claim({ ...request, handlers }, { signal }), handlers, hasFailed };
      } catch (error) {
        if (handlers && this.#handlersField.isRejectedBy((error as CampanileError).code)) continue;
        if (!signal.aborted) this.#report(error as Error);
        await pause(RETRY_DELAY_MS, signal);
      }
    }
    return { claimed: undefined, handlers: this.handlersId, hasFailed };
  }
}
