// Sends a call with failover and retries. It must never resend a write that may have been applied, unless the call is
// idempotent.
import { CampanileError, describe } from '../errors.js';
import { pause } from '../time.js';
import { buildCall, type Call, type Operation, type Send } from './call.js';
import { privateCaTransport } from './node-transport.js';
import { classify, type Outcome } from './response.js';
import type { Settings } from './settings.js';
import { TriggerSharing, type Exchange } from './sharing.js';
import { TokenCache } from './token.js';
import {
  Cancellation,
  failedToConnect,
  fetchTransport,
  isRenderSignal,
  NotSentError,
  type Transport,
} from './transport.js';
import { Turns } from './turns.js';

/** One node gets a third of a call's timeout, and at least this time. */
const MIN_ATTEMPT_MS = 10_000;
const BACK_OFF_INITIAL_MS = 100;
const BACK_OFF_MAX_MS = 3200;
/** The time for the last round of a call that uses all of its timeout. */
const LAST_ROUND_MS = 250;
const DEFAULT_TIMEOUT = 30;
const MAX_CALLS = 256;
const MAX_LONG_POLLS = 1000;

export function backOffMs(earlier: number): number {
  return Math.min(BACK_OFF_INITIAL_MS * 2 ** earlier, BACK_OFF_MAX_MS);
}

export class Sender {
  readonly #settings: Settings;
  readonly #tokens: TokenCache;
  readonly #transport: Transport;
  #privateCa: Transport | undefined;
  /** The index of the endpoint that the next call tries first. */
  #preferred = 0;
  readonly #calls = new Turns(MAX_CALLS);
  readonly #longPolls = new Turns(MAX_LONG_POLLS);
  readonly #sharing = new TriggerSharing();
  /** When a node last gave a final answer. */
  #answeredAt = 0;

  constructor(settings: Settings, transport: Transport) {
    this.#settings = settings;
    this.#transport = transport;
    this.#tokens = new TokenCache(settings);
  }

  /** Returns the function that `Operations` needs. `retries` replaces the usual rules for repeating a call. */
  forOperations(retries?: (operation: Operation) => Partial<Pick<Call, 'mayRetry' | 'maxBackOffs'>>): Send {
    return async (operation, names, body, options) => {
      const call = buildCall(this.#settings, operation, names, body, options);
      return this.#send(Object.assign(call, retries?.(operation))) as Promise<never>;
    };
  }

  async #send(call: Call): Promise<unknown> {
    const turns = call.extraMs > 0 ? this.#longPolls : this.#calls;
    const timeoutMs = (call.timeout ?? this.#settings.timeout ?? DEFAULT_TIMEOUT) * 1000;
    const calledAt = performance.now();
    if (await turns.take(call.signal, call.timeout && timeoutMs)) {
      try {
        // Unless the call has a timeout of its own, waiting in line is free for as long as the cluster answers.
        const deadline = timeoutMs + (call.timeout ? calledAt : Math.max(calledAt, this.#answeredAt) + call.extraMs);
        if (performance.now() < deadline) return await this.#sendUntil(deadline, call, timeoutMs);
      } finally {
        turns.release();
      }
    }
    call.signal?.throwIfAborted();
    throw new CampanileError('unreachable', 'the call was not sent: its time passed while it waited for earlier calls');
  }

  async #sendUntil(deadline: number, call: Call, timeoutMs: number): Promise<unknown> {
    const { endpoints } = this.#settings;
    const attemptMs = Math.max(timeoutMs / 3, MIN_ATTEMPT_MS) + call.extraMs;
    let index = this.#preferred;
    let failures = 0;
    let backOffs = 0;
    let retryAfterMs = 0;
    let maybeApplied = false;
    let lastError: CampanileError | undefined;
    for (;;) {
      const limitMs = Math.ceil(Math.min(deadline - performance.now(), attemptMs));
      const outcome = await this.#attempt(endpoints[index] as string, call, limitMs, !lastError);
      if (outcome.kind === 'success' || (outcome.kind === 'permanent' && outcome.error.problem))
        this.#answeredAt = performance.now();
      if (outcome.kind === 'success') {
        this.#preferred = index;
        return outcome.value;
      }
      call.signal?.throwIfAborted();
      const { kind, error } = outcome;
      maybeApplied ||= kind === 'unknown' && call.effect !== 'read';
      // An error from a node says more than a connection error.
      if (kind === 'permanent' || error.problem || !lastError?.problem) lastError = error;
      if (kind === 'permanent' && error.code !== 'invalid_response') break;
      const next = (index + 1) % endpoints.length;
      // This call may have no time left for another endpoint, so keep the next call from starting at the same one.
      if (this.#preferred === index) this.#preferred = next;
      index = next;
      if (kind === 'permanent' || !call.mayRetry) break;
      if (maybeApplied && call.effect === 'once') throw outcomeUnknown(call, error);
      retryAfterMs = Math.max(retryAfterMs, (error.retryAfter ?? 0) * 1000);
      let delay = 0;
      if (kind === 'busy' || ++failures === endpoints.length) {
        if (backOffs === call.maxBackOffs) break;
        delay = backOffMs(backOffs++);
        const untilLastRound = deadline - LAST_ROUND_MS - performance.now();
        if (call.maxBackOffs === Infinity && untilLastRound > 0) delay = Math.min(delay, untilLastRound);
        delay = Math.max(delay, retryAfterMs);
        failures = retryAfterMs = 0;
      }
      if (performance.now() + delay + 1 >= deadline) break;
      if (delay > 0) await pause(delay, call.signal);
    }
    throw maybeApplied ? outcomeUnknown(call, lastError) : lastError;
  }

  /** Sends the call to one endpoint, and once more if the node rejects the token and there is a new one. */
  async #attempt(endpoint: string, call: Call, limitMs: number, isFirst: boolean): Promise<Outcome> {
    const transport = this.#transportTo(endpoint);
    call.signal?.throwIfAborted();
    const cancellation = new Cancellation();
    const cancel = (): void => cancellation.cancel(new Error(`no response within ${limitMs} ms`));
    const timer = setTimeout(cancel, Math.max(limitMs, 0));
    call.signal?.addEventListener('abort', cancel);
    const sendWith = (token: string): Promise<Outcome> => {
      const exchange = exchangeWith(endpoint, token, transport);
      // A runtime may tie each `fetch` to its caller's async context, as Next.js and Cloudflare Workers do.
      const mayShare = transport !== fetchTransport && isFirst && call.mayShare && !cancellation.reason;
      if (!mayShare) return exchange(call, cancellation);
      return this.#sharing.send(endpoint, token, call, cancellation, exchange);
    };
    try {
      const cached = this.#tokens.get();
      const token = this.#tokens.known ?? (await this.#awaitToken(cached, cancellation));
      const outcome = await sendWith(token);
      if (outcome.kind === 'success' || outcome.error.status !== 401) return outcome;
      this.#tokens.forget(cached);
      const renewed = await this.#awaitToken(this.#tokens.get(), cancellation);
      return renewed === token ? outcome : await sendWith(renewed);
    } catch (cause) {
      if (isRenderSignal(cause)) throw cause;
      if (cause instanceof CampanileError) return { kind: 'permanent', error: cause };
      const error = new CampanileError('unreachable', `${endpoint}: ${describe(cause)}`, { cause });
      return { kind: failedToConnect(cause) ? 'node' : 'unknown', error };
    } finally {
      clearTimeout(timer);
      call.signal?.removeEventListener('abort', cancel);
    }
  }

  /** Waits for a token until the attempt ends. After a failure, the next call asks the token's source again. */
  async #awaitToken(token: Promise<string>, cancellation: Cancellation): Promise<string> {
    try {
      return await new Promise((resolve, reject) => {
        const giveUp = (): void => reject(new CampanileError('token_unavailable', 'cannot get the token in time'));
        cancellation.onCancel = giveUp;
        if (cancellation.reason) giveUp();
        token.then(resolve, reject);
      });
    } catch (error) {
      this.#tokens.forget(token);
      throw error;
    }
  }

  #transportTo(endpoint: string): Transport {
    const { ca, directory } = this.#settings;
    if (ca === undefined || !endpoint.startsWith('https:')) return this.#transport;
    try {
      // `fetch` has no option for a CA.
      return (this.#privateCa ??= privateCaTransport(ca, directory));
    } catch (cause) {
      throw new Error(`cannot use the CA file: ${describe(cause)}`, { cause });
    }
  }
}

function exchangeWith(endpoint: string, token: string, transport: Transport): Exchange {
  return async (call, cancellation) => {
    if (cancellation.reason) throw new NotSentError('the call was not sent', { cause: cancellation.reason });
    const { operation, target, body } = call;
    const headers = token ? { authorization: `Bearer ${token}`, ...call.headers } : call.headers;
    const response = await transport({ endpoint, target, method: operation.method, headers, body }, cancellation);
    return classify(response, call, endpoint);
  };
}

function outcomeUnknown({ idempotencyKey }: Call, cause: CampanileError): CampanileError {
  const { code, status, problem } = cause;
  if (code === 'outcome_unknown') return new CampanileError(code, cause.detail, { status, problem, idempotencyKey });
  const detail = `the write may or may not have been applied (${cause.message})`;
  return new CampanileError('outcome_unknown', detail, { status, cause, idempotencyKey });
}
