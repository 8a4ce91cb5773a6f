// Sends one request to one node. It never retries, and never follows a redirect.
import { errorsIn, isError } from '../values.js';

export interface HttpRequest {
  endpoint: string;
  /** The encoded path and query. */
  target: string;
  method: string;
  headers: Record<string, string>;
  body: string | undefined;
}

export interface HttpResponse {
  status: number;
  contentType: string | undefined;
  retryAfter: string | undefined;
  body: Uint8Array;
}

/** Ends an attempt early. An `AbortController` would cost more than the rest of a call that shares its request. */
export class Cancellation {
  reason: Error | undefined;
  /** Set by the step that the attempt is waiting for. */
  onCancel: ((reason: Error) => void) | undefined;

  cancel(reason: Error): void {
    if (this.reason) return;
    this.reason = reason;
    this.onCancel?.(reason);
  }
}

/** No byte of the request has left this process. */
export class NotSentError extends Error {}

export type Transport = (request: HttpRequest, cancellation: Cancellation) => Promise<HttpResponse>;

/** A full page of tasks with the largest payloads fits. */
const MAX_RESPONSE_BYTES = 512 << 20;

let cacheOption: { cache?: 'no-store' } | undefined;

/** Next.js 14 caches what `fetch` returns, unless it gets this option. Older Cloudflare Workers throw for it. */
function detectCacheOption(): { cache?: 'no-store' } {
  const option = { method: 'GET', cache: 'no-store' } as const;
  try {
    new Request('http://localhost', option);
    return { cache: option.cache };
  } catch {
    return {};
  }
}

/** Returns whether `fetch` has thrown to tell Next.js that a page cannot be built ahead. Next.js must get that error. */
export function isRenderSignal(error: unknown): boolean {
  return isError(error) && typeof (error as { digest?: unknown }).digest === 'string';
}

export async function fetchTransport(
  { endpoint, target, ...request }: HttpRequest,
  cancellation: Cancellation,
): Promise<HttpResponse> {
  const controller = new AbortController();
  cancellation.onCancel = (reason) => controller.abort(reason);
  cacheOption ??= detectCacheOption();
  const response = await fetch(endpoint + target, {
    ...request,
    ...cacheOption,
    signal: controller.signal,
    redirect: 'manual',
  });
  const reader = response.body?.getReader();
  const body = new BodyBuffer();
  try {
    for (let chunk = await reader?.read(); chunk?.value; chunk = await reader?.read()) body.add(chunk.value);
  } catch (error) {
    await reader?.cancel().catch(() => undefined);
    throw error;
  }
  const [contentType, retryAfter] = ['content-type', 'retry-after'].map(
    (name) => response.headers.get(name) ?? undefined,
  );
  return { status: response.status, contentType, retryAfter, body: body.bytes() };
}

export class BodyBuffer {
  readonly #chunks: Uint8Array[] = [];
  #length = 0;

  add(chunk: Uint8Array): void {
    this.#length += chunk.length;
    if (this.#length > MAX_RESPONSE_BYTES) throw new RangeError(`the response exceeds ${MAX_RESPONSE_BYTES} bytes`);
    this.#chunks.push(chunk);
  }

  /** The result may be part of a larger buffer. */
  bytes(): Uint8Array {
    if (this.#chunks.length === 1) return this.#chunks[0] as Uint8Array;
    const bytes = new Uint8Array(this.#length);
    let offset = 0;
    for (const chunk of this.#chunks) {
      bytes.set(chunk, offset);
      offset += chunk.length;
    }
    return bytes;
  }
}

const HANDSHAKE_CODES = /CERT|^UNABLE_TO_|^UND_ERR_CONNECT_TIMEOUT$|^ERR_SSL_WRONG_VERSION_NUMBER$/;

/** Returns whether a transport's error proves that the request was not sent. */
export function failedToConnect(error: unknown): boolean {
  if (error instanceof NotSentError) return true;
  if (errorsIn(error).length > 0) return errorsIn(error).every(failedToConnect);
  if (!isError(error)) return false;
  const { syscall, code } = error as { syscall?: string; code?: unknown };
  const inHandshake = typeof code === 'string' && HANDSHAKE_CODES.test(code);
  // `fetch` refuses the ports of some other protocols, such as 6000 and 10080.
  if (error.message === 'bad port') return true;
  return syscall === 'connect' || syscall === 'getaddrinfo' || inHandshake || failedToConnect(error.cause);
}
