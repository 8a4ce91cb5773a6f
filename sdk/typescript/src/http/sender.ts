// Sends a call with failover and retries. It must never resend a write that may have been applied, unless the call is
// idempotent.
import { CampanileError, describe } from '../errors.js';
import type { Problem } from '../generated/types.js';
import { pause } from '../time.js';
import { JSON_TYPE, NDJSON_TYPE, type Call } from './call.js';
import type { Settings } from './settings.js';
import { TokenCache } from './token.js';
import { failedToConnect, fetchTransport, privateCaTransport, type HttpResponse, type Transport } from './transport.js';

/** One node gets a third of a call's timeout, and at least this time. */
const MIN_ATTEMPT_MS = 10_000;
const BACK_OFF_INITIAL_MS = 100;
const BACK_OFF_MAX_MS = 5000;
const MAX_BACK_OFFS = 6;

/**
 * What a failed attempt says about the request. `permanent`: a retry would fail too. `node`: no effect, and another
 * node may serve it. `busy`: no effect, and the whole cluster is busy. `unknown`: it may have taken effect.
 */
type FailureKind = 'permanent' | 'node' | 'busy' | 'unknown';
type Failure = { kind: FailureKind; error: CampanileError; retryAfterMs?: number };
type Outcome = Failure | { kind: 'success'; value: unknown };

const NODE_CODES = 'no_leader not_ready clock_skew shutting_down events_gone rate_limited disk_full'.split(' ');

function kindOf(code: string): FailureKind {
  if (NODE_CODES.includes(code)) return 'node';
  if (code === 'overloaded' || code === 'catching_up') return 'busy';
  return code === 'outcome_unknown' || code === 'internal' ? 'unknown' : 'permanent';
}

export class Sender {
  readonly #settings: Settings;
  readonly #tokens: TokenCache;
  #privateCa: Promise<Transport> | undefined;
  /** The index of the endpoint that the next call tries first. */
  #preferred = 0;

  constructor(settings: Settings) {
    this.#settings = settings;
    this.#tokens = new TokenCache(settings);
  }

  async send(call: Call): Promise<unknown> {
    const { endpoints, timeout } = this.#settings;
    const timeoutMs = (call.timeout ?? timeout) * 1000;
    const deadline = performance.now() + timeoutMs + (call.timeout ? 0 : call.extraMs);
    const attemptMs = Math.max(timeoutMs / 3, MIN_ATTEMPT_MS) + call.extraMs;
    let [index, failures, backOffs, retryAfterMs] = [this.#preferred, 0, 0, 0];
    let maybeApplied = false;
    let lastError: CampanileError | undefined;
    for (;;) {
      const limitMs = Math.ceil(Math.min(deadline - performance.now(), attemptMs));
      const outcome = await this.#attempt(endpoints[index] as string, call, limitMs);
      if (outcome.kind === 'success') {
        this.#preferred = index;
        return outcome.value;
      }
      call.signal?.throwIfAborted();
      const { kind, error } = outcome;
      maybeApplied ||= kind === 'unknown' && call.effect !== 'read';
      // An error from a node says more than a connection error.
      if (kind === 'permanent' || error.problem || !lastError?.problem) lastError = error;
      if (kind === 'permanent') break;
      const next = (index + 1) % endpoints.length;
      // This call may have no time left for another endpoint, so keep the next call from starting at the same one.
      if (this.#preferred === index) this.#preferred = next;
      index = next;
      if (maybeApplied && call.effect === 'once') throw outcomeUnknown(error);
      retryAfterMs = Math.max(retryAfterMs, outcome.retryAfterMs ?? 0);
      let delay = 0;
      if (kind === 'busy' || ++failures === endpoints.length) {
        if (backOffs === MAX_BACK_OFFS) break;
        delay = Math.min(Math.max(BACK_OFF_INITIAL_MS * 2 ** backOffs++, retryAfterMs), BACK_OFF_MAX_MS);
        failures = retryAfterMs = 0;
      }
      if (performance.now() + delay + 1 >= deadline) break;
      if (delay > 0) await pause(delay, call.signal);
    }
    throw maybeApplied ? outcomeUnknown(lastError) : lastError;
  }

  /** Sends the call to one endpoint, and once more if the node rejects the token and there is a new one. */
  async #attempt(endpoint: string, call: Call, limitMs: number): Promise<Outcome> {
    call.signal?.throwIfAborted();
    const transport = await this.#transport(endpoint);
    const stop = new AbortController();
    const abort = (): void => stop.abort(new Error(`no response within ${limitMs} ms`));
    const timer = setTimeout(abort, Math.max(limitMs, 0));
    call.signal?.addEventListener('abort', abort);
    if (call.signal?.aborted) abort();
    const exchange = (token: string): Promise<HttpResponse> => {
      const headers = token ? { authorization: `Bearer ${token}`, ...call.headers } : call.headers;
      return transport(endpoint + call.target, { method: call.method, headers, body: call.body, signal: stop.signal });
    };
    try {
      const cached = this.#tokens.get();
      const token = await this.#awaitToken(cached, stop.signal);
      let response = await exchange(token);
      if (response.status === 401) {
        this.#tokens.forget(cached);
        const renewed = await this.#awaitToken(this.#tokens.get(), stop.signal);
        if (renewed !== token) response = await exchange(renewed);
      }
      return classify(response, call, endpoint);
    } catch (cause) {
      if (cause instanceof CampanileError) return { kind: 'permanent', error: cause };
      const detail = `${endpoint}: ${describe(stop.signal.aborted ? stop.signal.reason : cause)}`;
      const error = new CampanileError('unreachable', detail, { cause });
      return { kind: failedToConnect(cause) ? 'node' : 'unknown', error };
    } finally {
      clearTimeout(timer);
      call.signal?.removeEventListener('abort', abort);
    }
  }

  /** Waits for a token until `signal` aborts. After a failure, the next call asks the token's source again. */
  async #awaitToken(token: Promise<string>, signal: AbortSignal): Promise<string> {
    try {
      return await new Promise((resolve, reject) => {
        const giveUp = (): void => reject(new CampanileError('token_unavailable', 'cannot get the token in time'));
        signal.addEventListener('abort', giveUp);
        if (signal.aborted) giveUp();
        token.then(resolve, reject);
      });
    } catch (error) {
      this.#tokens.forget(token);
      throw error;
    }
  }

  async #transport(endpoint: string): Promise<Transport> {
    const { ca } = this.#settings;
    if (ca === undefined || !endpoint.startsWith('https:')) return fetchTransport;
    try {
      return await (this.#privateCa ??= privateCaTransport(ca));
    } catch (cause) {
      this.#privateCa = undefined;
      throw new Error(`cannot use the CA file: ${describe(cause)}`, { cause });
    }
  }
}

function outcomeUnknown(cause: CampanileError): CampanileError {
  if (cause.code === 'outcome_unknown') return cause;
  const detail = `the write may or may not have been applied (${cause.message})`;
  return new CampanileError('outcome_unknown', detail, { status: cause.status, cause });
}

function classify({ status, retryAfter, body }: HttpResponse, call: Call, endpoint: string): Outcome {
  const isSuccess = status >= 200 && status < 300;
  if (status === 204) return { kind: 'success', value: undefined };
  const value = decode(body, isSuccess ? call.returns : JSON_TYPE);
  if (isSuccess && value !== undefined) return { kind: 'success', value };
  const retryAfterMs = Number(retryAfter) * 1000 || 0;
  const problem = value as Problem | null | undefined;
  if (typeof problem?.code === 'string' && typeof problem.detail === 'string') {
    const error = new CampanileError(problem.code, problem.detail, { status, problem });
    return { kind: kindOf(problem.code), error, retryAfterMs };
  }
  // The response is from a proxy or another program. After a 2xx or 5xx, the request may have taken effect.
  const error = new CampanileError(
    'invalid_response',
    `${endpoint} returned ${status} with a body that is not the API's`,
    {
      status,
    },
  );
  return { kind: isSuccess || status >= 500 ? 'unknown' : 'permanent', error, retryAfterMs };
}

/** Returns `undefined` for a body that is not of this media type. */
function decode(body: Uint8Array, mediaType: string): unknown {
  if (!mediaType.endsWith('json')) return body;
  try {
    const text = new TextDecoder().decode(body);
    if (mediaType !== NDJSON_TYPE) return JSON.parse(text);
    const lines = text.split('\n').filter(Boolean);
    return lines.map((line): unknown => JSON.parse(line));
  } catch {
    return undefined;
  }
}
