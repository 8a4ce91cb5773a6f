// The typed client of the public API. Pages make no other requests.
import createClient from 'openapi-fetch';

import { parseJson, toJson } from '../format/json';
import type { components, paths } from './schema';

export type Schemas = components['schemas'];

/** A request that was rejected, or that got no answer from a node. */
export class ApiError extends Error {
  constructor(
    message: string,
    /** The API's error code, `unreachable` or `not_renewed`. */
    readonly code: string,
    /** Whether the same request may succeed later. */
    readonly retryable: boolean,
    readonly field?: string,
  ) {
    super(message);
  }

  /** The message, after the path of the invalid field if it does not name it. */
  get messageWithField(): string {
    return this.field && !this.message.includes(this.field) ? `${this.field}: ${this.message}` : this.message;
  }
}

/** The console is served at `console/`, next to `v1/`, under whatever prefix. */
export const API_ROOT = new URL('..', location.href).href.replace(/\/$/, '');

/** The text of each response, and of the value that `call` made of it. */
const texts = new WeakMap<object, string>();
let clockOffset = 0;

/** Returns the node's time, in case the browser's clock is wrong. */
export function nodeTime(): number {
  return Date.now() + clockOffset;
}

const HEADERS = { 'Campanile-Session': '1' };

/**
 * Changes the session's cookies, in one tab at a time: a provider may end a session whose refresh token is used twice.
 * Locks need HTTPS or this machine, and so does single sign-on.
 */
export async function withSessionLock<T>(change: () => Promise<T>): Promise<T> {
  return isSecureContext ? navigator.locks.request('campanile.session', change) : change();
}

/** Holds the time at which a renewal was sent, until it is answered. */
const RENEWING = 'campanile.renewing';
/** A node answers a renewal within this time. */
const RENEWAL_MS = 16_000;

function mark(use: (storage: Storage) => unknown): unknown {
  try {
    return use(localStorage);
  } catch {
    // A browser may forbid storage.
    return undefined;
  }
}

/** A renewal outlasts a page that is closed or reloaded, and its lock. The next must wait for its refresh token. */
async function requestRenewal(): Promise<Response> {
  const left = Number(mark((storage) => storage.getItem(RENEWING))) + RENEWAL_MS - Date.now();
  if (left > 0) await new Promise((resolve) => setTimeout(resolve, Math.min(left, RENEWAL_MS)));
  mark((storage) => storage.setItem(RENEWING, String(Date.now())));
  const response = await fetch(`${API_ROOT}/v1/session:renew`, { method: 'POST', headers: HEADERS, keepalive: true });
  mark((storage) => storage.removeItem(RENEWING));
  return response;
}

let renewal: Promise<Response> | undefined;

/** The statuses of a renewal after which the session is over. Any other failure is an outage. */
const SESSION_ENDED = [401, 404];
/** The wait after a failed renewal doubles between these bounds. */
const MIN_BACKOFF_MS = 2000;
const MAX_BACKOFF_MS = 30_000;
let outage: { response: Response; backoff: number; until: number } | undefined;

function noteOutage(response: Response): Response {
  const backoff = outage ? Math.min(2 * outage.backoff, MAX_BACKOFF_MS) : MIN_BACKOFF_MS;
  const isOutage = !response.ok && !SESSION_ENDED.includes(response.status);
  outage = isOutage ? { response, backoff, until: performance.now() + backoff } : undefined;
  return response;
}

/** Asks the identity provider for a new token. Concurrent calls share one answer, and so do those during a back-off. */
export function renewSession(): Promise<Response> {
  if (outage && performance.now() < outage.until) return Promise.resolve(outage.response);
  return (renewal ??= withSessionLock(requestRenewal)
    .then(noteOutage)
    .finally(() => (renewal = undefined)));
}

/** Sends a request, and once more if its session has expired and can be renewed. A 401 has changed nothing. */
async function fetchInSession(request: Request): Promise<Response> {
  const response = await fetch(request.clone(), { cache: 'no-store' });
  if (response.status !== 401 || request.headers.has('Authorization') || request.url.endsWith(':finish'))
    return response;
  const renewed = await renewSession();
  if (renewed.ok) return fetch(request, { cache: 'no-store' });
  if (SESSION_ENDED.includes(renewed.status)) return response;
  // While the provider is down, the session is not over.
  const { detail } = (await renewed
    .clone()
    .json()
    .catch(() => ({}))) as { detail?: string };
  if (detail) return Response.json({ code: 'not_renewed', detail, retryable: true }, { status: 503 });
  // The answer's own `Date` may be old by now, and would set the clock back.
  return new Response(null, { status: renewed.status });
}

/** A write without an answer after this long is given up, and its outcome is unknown. */
const WRITE_TIMEOUT_MS = 60_000;

function withTimeout(request: Request): Request {
  const stop = new AbortController();
  request.signal.addEventListener('abort', () => stop.abort());
  setTimeout(() => stop.abort(), WRITE_TIMEOUT_MS);
  return new Request(request, { signal: stop.signal });
}

async function send(request: Request): Promise<Response> {
  const response = await fetchInSession(request.method === 'GET' ? request : withTimeout(request));
  const offset = Date.parse(response.headers.get('Date') ?? '') - Date.now();
  // The header has whole seconds.
  clockOffset = Math.abs(offset) > 3000 ? offset : 0;
  texts.set(response, await response.clone().text());
  return response;
}

export const api = createClient<paths>({
  baseUrl: API_ROOT,
  fetch: send,
  bodySerializer: (body) => toJson(body),
  headers: HEADERS,
});

type Result<T> = { data?: T; error?: unknown; response: Response };

/** Returns the body of a response. Throws an `ApiError` if the request fails. */
export async function call<T>(request: Promise<Result<T>>): Promise<T> {
  const { data, error, response } = await request.catch(() => {
    throw new ApiError('The node does not respond.', 'unreachable', true);
  });
  if (response.ok) {
    if (!data || typeof data !== 'object') return data as T;
    const text = textOf(response);
    // Most answers lose nothing in `JSON.parse`, which is much faster.
    const value = JSON.stringify(data) === text ? data : (parseJson(text, { isAnswer: true }) as object);
    texts.set(value, text);
    return value as T;
  }
  const problem = error as Partial<Schemas['Problem']> | undefined;
  if (!problem?.code) throw new ApiError(`A proxy answered with status ${response.status}.`, 'unreachable', true);
  throw new ApiError(problem.detail ?? problem.code, problem.code, !!problem.retryable, problem.field ?? undefined);
}

/** Returns an answer as the node wrote it. */
export function textOf(answer: object): string {
  return texts.get(answer) ?? '';
}

export type Page<T> = { items: T[]; next_page_token?: string | null };

/** The items of a list so far. `more` says that the list continues. */
export type Listed<T> = { items: T[]; more: boolean };

/**
 * Reads pages until there are `count` items. A filtered page may be short or empty without being the last, so this stops
 * after `maxPages` even with fewer.
 */
export async function collect<T>(
  count: number,
  read: (query: { limit: number; page_token?: string }) => Promise<Page<T>>,
  maxPages = 10 + count / 1000,
): Promise<Listed<T>> {
  const items: T[] = [];
  let token: string | undefined;
  for (let pages = 0; pages < maxPages && items.length < count; pages++) {
    const page = await read({ limit: Math.min(1000, count - items.length), page_token: token });
    items.push(...page.items);
    token = page.next_page_token ?? undefined;
    if (!token) break;
  }
  return { items, more: !!token };
}

/** The `label` parameter may be repeated, which the OpenAPI document cannot say without changing its type. */
export function repeated(values: string[]): string {
  return values as unknown as string;
}

/** The path parameters of a task, a queue or a worker. */
export type NamePath = { ns: string; name: string };
/** The path parameters of a run. */
export type RunPath = { ns: string; id: string };

export type IdempotencyKey = { 'Idempotency-Key': string };

/** Makes a request safe to repeat when its answer is lost. Create one for each thing that the user means to do. */
export function idempotencyKey(): IdempotencyKey {
  return { 'Idempotency-Key': crypto.getRandomValues(new Uint32Array(4)).join('-') };
}
