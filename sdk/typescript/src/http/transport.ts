// Sends one request to one node. It never retries, and never follows a redirect.
import { errorsIn, isError } from '../values.js';

export interface HttpRequest {
  method: string;
  headers: Record<string, string>;
  body: string | undefined;
  signal: AbortSignal;
}

export interface HttpResponse {
  status: number;
  contentType: string | undefined;
  retryAfter: string | undefined;
  body: Uint8Array;
}

export type Transport = (url: string, request: HttpRequest) => Promise<HttpResponse>;

/** A full page of tasks with the largest payloads fits. */
const MAX_RESPONSE_BYTES = 512 << 20;

export async function fetchTransport(url: string, request: HttpRequest): Promise<HttpResponse> {
  const response = await fetch(url, { ...request, redirect: 'manual' });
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

/** Returns a transport that trusts only the CAs in a file. Node's `fetch` has no option for that. */
export async function privateCaTransport(caFile: string): Promise<Transport> {
  const [https, { readFile }] = await Promise.all([import('node:https'), import('node:fs/promises')]);
  const ca = await readFile(caFile, 'utf8');
  if (!ca.includes('-----BEGIN CERTIFICATE-----')) throw new TypeError(`${caFile} has no PEM certificate`);
  const agent = new https.Agent({ ca, keepAlive: true, timeout: 4000 });
  return async (url, { body: content, ...options }) => {
    // With a string as the body, Node would encode the headers' bytes as UTF-8 again.
    const sent = content && Buffer.from(content);
    const response = await new Promise<import('node:http').IncomingMessage>((resolve, reject) => {
      https
        .request(url, { ...options, agent }, resolve)
        .on('error', reject)
        .end(sent);
    });
    const body = new BodyBuffer();
    for await (const chunk of response) body.add(chunk as Uint8Array);
    const { 'content-type': contentType, 'retry-after': retryAfter } = response.headers;
    return { status: response.statusCode ?? 0, contentType, retryAfter, body: body.bytes() };
  };
}

class BodyBuffer {
  readonly #chunks: Uint8Array[] = [];
  #length = 0;

  add(chunk: Uint8Array): void {
    this.#length += chunk.length;
    if (this.#length > MAX_RESPONSE_BYTES) throw new RangeError(`the response exceeds ${MAX_RESPONSE_BYTES} bytes`);
    this.#chunks.push(chunk);
  }

  bytes(): Uint8Array {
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
  if (errorsIn(error).length > 0) return errorsIn(error).every(failedToConnect);
  if (!isError(error)) return false;
  const { syscall, code } = error as { syscall?: string; code?: unknown };
  const inHandshake = typeof code === 'string' && HANDSHAKE_CODES.test(code);
  // `fetch` refuses the ports of some other protocols, such as 6000 and 10080.
  if (error.message === 'bad port') return true;
  return syscall === 'connect' || syscall === 'getaddrinfo' || inHandshake || failedToConnect(error.cause);
}
