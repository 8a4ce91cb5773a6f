// Reads one HTTP/1.1 response from the bytes of a connection. It must refuse a response whose end is ambiguous: the
// rest would pass for the answer to the next request. This module does no I/O.
import { BodyBuffer, type HttpResponse } from './transport.js';

/** The default limit of `node:http`. It applies to a response's head, and to each line between chunks. */
export const MAX_HEAD_BYTES = 16 << 10;
/** A status line, and fields that are not folded. */
const HEAD = /^HTTP\/1\.([01]) ([1-9]\d\d)(?: .*)?(?:\r\n[\w!#$%&'*+.^`|~-]+:.*)*$/;
const FIELD = /\n(content-length|content-type|transfer-encoding|connection|keep-alive|retry-after):(.*)/gi;
const CHUNK_SIZE = /^[\da-f]{1,12}[ \t]*(;.*)?$/i;
/** A connection is given up this long before the server says that it closes it. */
const KEEP_ALIVE_MARGIN_MS = 1000;

function refuse(what: string): never {
  throw new Error(`the response is not valid HTTP: ${what}`);
}

export class ResponseParser {
  /** How long the connection may wait for another request. */
  keepAliveMs = Infinity;
  #state: 'head' | 'body' | 'size' | 'chunk' | 'chunkEnd' | 'trailer' | 'done' = 'head';
  /** The start of a head or a line. */
  #partial: Buffer | undefined;
  /** The bytes that remain of the body or the chunk. It is infinite if the body ends with the connection. */
  #left = 0;
  #status = 0;
  #fields: Record<string, string | undefined> = {};
  readonly #body = new BodyBuffer();

  get hasHead(): boolean {
    return this.#state !== 'head';
  }

  /** Takes the next bytes, and returns the response once it is complete. */
  push(received: Buffer): HttpResponse | undefined {
    const bytes = this.#partial ? Buffer.concat([this.#partial, received]) : received;
    this.#partial = undefined;
    let at = 0;
    while (this.#state !== 'done') {
      if (this.#state === 'body' || this.#state === 'chunk') {
        const length = Math.min(this.#left, bytes.length - at);
        if (length > 0) this.#body.add(bytes.subarray(at, at + length));
        at += length;
        this.#left -= length;
        if (this.#left > 0) return undefined;
        this.#state = this.#state === 'body' ? 'done' : 'chunkEnd';
        continue;
      }
      const separator = this.#state === 'head' ? '\r\n\r\n' : '\r\n';
      const end = bytes.indexOf(separator, at, 'latin1');
      if ((end < 0 ? bytes.length : end) - at > MAX_HEAD_BYTES) refuse(`its headers exceed ${MAX_HEAD_BYTES} bytes`);
      if (end < 0) {
        // The server of another protocol may never send the separator.
        if (this.#state === 'head' && !'HTTP/'.startsWith(bytes.toString('latin1', at, at + 5)))
          refuse('it has no status line');
        this.#partial = bytes.subarray(at);
        return undefined;
      }
      const text = bytes.toString('latin1', at, end);
      if (this.#state === 'head') this.#readHead(text);
      else this.#readLine(text);
      at = end + separator.length;
    }
    if (at < bytes.length) this.keepAliveMs = 0;
    return this.#response();
  }

  /** Returns the response, if the end of the connection completes it. */
  end(): HttpResponse | undefined {
    return this.#left === Infinity ? this.#response() : undefined;
  }

  #response(): HttpResponse {
    const { 'content-type': contentType, 'retry-after': retryAfter } = this.#fields;
    return { status: this.#status, contentType, retryAfter, body: this.#body.bytes() };
  }

  #readHead(head: string): void {
    const start = HEAD.exec(head) ?? refuse('its status line or a header is malformed');
    this.#status = Number(start[2]);
    if (this.#status === 101) refuse('it switches to another protocol');
    // The final response follows an informational one.
    if (this.#status < 200) return;
    const fields = this.#fields;
    for (let match = FIELD.exec(head); match; match = FIELD.exec(head)) {
      const name = (match[1] as string).toLowerCase();
      const value = (match[2] as string).trim();
      if (fields[name] === undefined) fields[name] = value;
      // As in `node:http`, only the first of these two counts.
      else if (name !== 'content-type' && name !== 'retry-after') fields[name] += `, ${value}`;
    }
    const { 'content-length': length, 'transfer-encoding': encoding, 'keep-alive': keepAlive, connection } = fields;
    if (this.#status === 204 || this.#status === 304) {
      this.#state = 'done';
    } else if (encoding !== undefined) {
      if (encoding.toLowerCase() !== 'chunked' || length !== undefined) refuse('its Transfer-Encoding is invalid');
      this.#state = 'size';
    } else {
      if (length !== undefined && !/^\d{1,15}$/.test(length)) refuse('its Content-Length is invalid');
      this.#left = Number(length ?? Infinity);
      this.#state = 'body';
    }
    const seconds = keepAlive && /timeout=(\d+)/i.exec(keepAlive)?.[1];
    if (seconds) this.keepAliveMs = Number(seconds) * 1000 - KEEP_ALIVE_MARGIN_MS;
    if (start[1] === '0' || (connection && /\bclose\b/i.test(connection))) this.keepAliveMs = 0;
  }

  #readLine(line: string): void {
    if (this.#state === 'size') {
      if (!CHUNK_SIZE.test(line)) refuse("a chunk's size is invalid");
      this.#left = parseInt(line, 16);
      this.#state = this.#left > 0 ? 'chunk' : 'trailer';
    } else if (this.#state === 'chunkEnd') {
      if (line) refuse('a chunk is longer than its size');
      this.#state = 'size';
    } else if (!line) {
      this.#state = 'done';
    }
  }
}
