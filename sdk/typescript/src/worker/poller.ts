// The main thread's claims. The program's mocks, proxies and tracing see them, and a blocked event loop sends none.
import type { CampanileError } from '../errors.js';
import type { ClaimRequest } from '../generated/inputs.js';
import { Operations } from '../generated/operations.js';
import { DEFAULT_BACK_OFFS } from '../http/call.js';
import { Sender } from '../http/sender.js';
import type { Settings } from '../http/settings.js';
import { pause } from '../time.js';
import type { Handlers } from './handlers.js';
import type { HandlerFields, Polled } from './messages.js';
import { FieldSupport } from './support.js';

const RETRY_DELAY_MS = 1000;

export class Poller {
  readonly #client: Operations;
  readonly #handlers: Handlers;
  readonly #report: (error: Error) => void;
  readonly #draining = new AbortController();
  readonly #handlersField = new FieldSupport();
  readonly #durableField = new FieldSupport();

  constructor(settings: Settings, handlers: Handlers, report: (error: Error) => void) {
    this.#client = new Operations(new Sender(settings).forOperations(() => ({ maxBackOffs: DEFAULT_BACK_OFFS })));
    this.#handlers = handlers;
    this.#report = report;
  }

  /** Those that the cluster does not know are undefined. */
  get fields(): HandlerFields {
    const { id, hasDurable } = this.#handlers;
    const durable = (hasDurable && this.#durableField.isLikely) || undefined;
    // The functions that the worker declines for an old node's sake must still reach others with its code.
    const handlers = hasDurable && !durable ? id?.slice(1) : id;
    return { handlers: this.#handlersField.isLikely ? handlers : undefined, durable };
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
        const { code } = error as CampanileError;
        if (fields.durable && this.#durableField.isRejectedBy(code)) continue;
        if (fields.handlers && this.#handlersField.isRejectedBy(code)) continue;
        if (!signal.aborted) this.#report(error as Error);
        await pause(RETRY_DELAY_MS, signal);
      }
    }
    return { claimed: undefined, fields: this.fields, hasFailed };
  }
}
