// Helpers for a program that receives webhooks: signature verification and fencing.
import { checkRange } from './checks.js';
import { shareClass } from './copies.js';

/** A request's headers, as `fetch` or `node:http` gives them. */
export type WebhookHeaders = Headers | Record<string, string | string[] | undefined>;

export interface Webhook {
  /** The same in every attempt of an occurrence. Store it with the effect, to drop duplicates. */
  id: string;
  runId: string;
  /** The task's name, if it has one. */
  task: string | undefined;
  attempt: number;
  fencingToken: number;
  traceparent: string | undefined;
  /** The parsed body, or `null` if it is empty. */
  payload: unknown;
}

/** The request is not a recent webhook with a valid signature. */
export class SignatureError extends Error {
  static {
    shareClass(this, 'SignatureError');
  }
  override name = 'SignatureError';
  /** The status to respond with. */
  readonly status = 401;
}

/** A later attempt of the run has already arrived. */
export class StaleTokenError extends Error {
  static {
    shareClass(this, 'StaleTokenError');
  }
  override name = 'StaleTokenError';
  /** The status to respond with. */
  readonly status = 409;
}

const HMAC = { name: 'HMAC', hash: 'SHA-256' };

/**
 * Checks that one of `secrets` has signed the request, and returns its contents. `body` must be the bytes as they
 * arrived. `tolerance` is how many seconds the request's timestamp may differ from the clock.
 *
 * It reads the first 8 signatures. Express 5 responds with the `status` of the `SignatureError` that it throws.
 */
export async function verifyWebhook(
  headers: WebhookHeaders,
  body: Uint8Array | string | undefined,
  secrets: string | readonly string[],
  { tolerance = 300 }: { tolerance?: number } = {},
): Promise<Webhook> {
  checkRange('tolerance', tolerance, 0, Infinity);
  const keys = [secrets].flat().map(decodeSecret);
  if (keys.length === 0) throw new TypeError('no signing secret was given');
  const bytes = ArrayBuffer.isView(body) ? (body as Uint8Array<ArrayBuffer>) : encodeBody(body);
  const required = (name: string): string => {
    const value = readHeader(headers, name);
    if (!value) throw new SignatureError(`the request has no ${name} header`);
    return value;
  };
  const integer = (name: string): number => {
    if (!/^\d{1,16}$/.test(required(name))) throw new SignatureError(`${name} is not an integer`);
    return Number(required(name));
  };
  const id = required('webhook-id');
  const signed = await new Blob([`${id}.${required('webhook-timestamp')}.`, bytes]).arrayBuffer();
  if (!(await isSigned(keys, required('webhook-signature'), signed))) {
    throw new SignatureError('the signature does not match the body and the secret');
  }
  if (Math.abs(Date.now() / 1000 - integer('webhook-timestamp')) > tolerance) {
    throw new SignatureError(`webhook-timestamp is more than ${tolerance} s from now: this may be a replay`);
  }
  return {
    id,
    runId: required('campanile-run-id'),
    task: readHeader(headers, 'campanile-task'),
    attempt: integer('campanile-attempt'),
    fencingToken: integer('campanile-fencing-token'),
    traceparent: readHeader(headers, 'traceparent'),
    payload: bytes.length > 0 ? JSON.parse(new TextDecoder().decode(bytes)) : null,
  };
}

function encodeBody(body: string | undefined = ''): Uint8Array<ArrayBuffer> {
  if (typeof body !== 'string') throw new TypeError('the body must be the raw bytes or text, not parsed JSON');
  return new TextEncoder().encode(body);
}

function readHeader(headers: WebhookHeaders, name: string): string | undefined {
  if (typeof headers.get === 'function') return (headers as Headers).get(name) ?? undefined;
  const value = Object.entries(headers).find(([key]) => key.toLowerCase() === name)?.[1] as string | string[];
  return Array.isArray(value) ? value.join(' ') : value;
}

function decodeBase64(text: string): Uint8Array<ArrayBuffer> | undefined {
  try {
    return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
  } catch {
    return undefined;
  }
}

function decodeSecret(secret: string | undefined): Uint8Array<ArrayBuffer> {
  const key = secret?.startsWith('whsec_') ? decodeBase64(secret.slice('whsec_'.length)) : undefined;
  if (key && key.length >= 24 && key.length <= 64) return key;
  throw new TypeError('a signing secret must be whsec_ followed by 24 to 64 bytes in base64');
}

/** Campanile sends at most two signatures. The limit bounds the work that one request can cause. */
const MAX_SIGNATURES = 8;

async function isSigned(keys: Uint8Array<ArrayBuffer>[], header: string, signed: ArrayBuffer): Promise<boolean> {
  const items = header.split(' ', MAX_SIGNATURES).filter((item) => item.startsWith('v1,'));
  for (const bytes of keys) {
    const key = await crypto.subtle.importKey('raw', bytes, HMAC, false, ['verify']);
    for (const signature of items.map((item) => decodeBase64(item.slice('v1,'.length)))) {
      if (signature && (await crypto.subtle.verify(HMAC, key, signature, signed))) return true;
    }
  }
  return false;
}

/**
 * Remembers the highest fencing token of the `capacity` most recent runs, in this process's memory.
 *
 * `capacity` is 100,000 by default, and at most 10,000,000.
 */
export class FencingGuard {
  readonly #highest = new Map<string, number>();
  readonly #capacity: number;

  constructor(capacity = 100_000) {
    checkRange('capacity', capacity, 1, 10_000_000);
    this.#capacity = capacity;
  }

  /** Records the token. Throws `StaleTokenError` if the run has had a higher one. */
  check(runId: string, fencingToken: number): void {
    checkRange('fencingToken', fencingToken, 0, Number.MAX_SAFE_INTEGER);
    const highest = this.#highest.get(runId) ?? 0;
    if (fencingToken < highest) {
      throw new StaleTokenError(`the token ${fencingToken} of run ${runId} is stale: ${highest} has been seen`);
    }
    this.#highest.delete(runId);
    this.#highest.set(runId, fencingToken);
    if (this.#highest.size > this.#capacity) this.#highest.delete(this.#highest.keys().next().value as string);
  }
}
