// Sends requests on kept connections, at half the processor time of `node:http`. A connection has one request at a
// time, and is used again only after a complete response. Loading this module must load no Node.js module.
import type { Socket } from 'node:net';

import { ResponseParser } from './response-parser.js';
import { NotSentError, type Cancellation, type HttpRequest, type HttpResponse } from './transport.js';

const CONNECT_TIMEOUT_MS = 10_000;
/** For each endpoint, as in `node:http`. */
const MAX_IDLE = 256;
const TCP_KEEP_ALIVE_MS = 1000;
const IP_ADDRESS = /^[\d.]+$|:/;
const SPECIAL_HEADER = /^(host|user-agent|connection|content-length|transfer-encoding|trailer|expect|upgrade)$/;
const NOT_PRINTABLE = /[^ -~]/;
/** Some firewalls refuse a request without a user agent. This one is that of `fetch`. */
export const USER_AGENT = 'node';

export type Connect = (address: { host: string; port: number; servername: string }) => Socket;

export function hostOf({ hostname }: URL): string {
  return hostname.startsWith('[') ? hostname.slice(1, -1) : hostname;
}

/** Calls `onConnected` once a new socket can send, or destroys it if that takes too long after its name's lookup. */
export function awaitConnection(socket: Socket, url: URL, onConnected: () => void): void {
  if (!socket.connecting) return onConnected();
  let timer: NodeJS.Timeout | undefined;
  const startTimer = (): void => {
    if (socket.destroyed) return;
    timer = setTimeout(
      () => socket.destroy(new Error(`no connection in ${CONNECT_TIMEOUT_MS} ms`)),
      CONNECT_TIMEOUT_MS,
    );
  };
  if (IP_ADDRESS.test(url.hostname)) startTimer();
  else socket.once('lookup', startTimer);
  socket.once('close', () => clearTimeout(timer));
  socket.once(url.protocol === 'https:' ? 'secureConnect' : 'connect', () => {
    clearTimeout(timer);
    onConnected();
  });
}

interface Connection {
  socket: Socket;
  isConnected: boolean;
  /** The server may close it before the socket's timeout, which is also late after a blocked event loop. */
  usableUntil: number;
  exchange: { parser: ResponseParser; resolve(response: HttpResponse): void; reject(error: unknown): void } | undefined;
}

/** The connections to one endpoint. */
export class Connections {
  readonly #url: URL;
  readonly #prefix: string;
  readonly #fixedHeaders: string;
  readonly #connect: Connect;
  readonly #idleMs: number;
  /** The most recently used one is last. */
  #idle: Connection[] = [];

  constructor(endpoint: string, connect: Connect, idleMs: number) {
    this.#url = new URL(endpoint);
    this.#prefix = this.#url.pathname === '/' ? '' : this.#url.pathname;
    this.#fixedHeaders = `host: ${this.#url.host}\r\nuser-agent: ${USER_AGENT}\r\n`;
    this.#connect = connect;
    this.#idleMs = idleMs;
  }

  /** Returns nothing for a request with unusual headers, which is left to `node:http`. */
  send(
    { method, target, headers, body = '' }: HttpRequest,
    cancellation: Cancellation,
  ): Promise<HttpResponse> | undefined {
    let head = `${method} ${this.#prefix}${target} HTTP/1.1\r\n${this.#fixedHeaders}`;
    for (const name of Object.keys(headers)) {
      const value = headers[name] as string;
      if (SPECIAL_HEADER.test(name) || NOT_PRINTABLE.test(value)) return undefined;
      head += `${name}: ${value}\r\n`;
    }
    const length = Buffer.byteLength(body);
    if (body || method !== 'GET') head += `content-length: ${length}\r\n`;
    return new Promise((resolve, reject) => {
      const connection = this.#takeIdle() ?? this.#open();
      const exchange = { parser: new ResponseParser(), resolve, reject };
      connection.exchange = exchange;
      cancellation.onCancel = (reason) => {
        if (connection.exchange !== exchange) return;
        this.#close(connection, reason);
        // What silenced this connection, such as a NAT that was reset, may have silenced the others.
        for (const idle of this.#idle.splice(0)) this.#close(idle);
      };
      // ASCII is the same in both encodings, and Latin-1 is only copied.
      connection.socket.ref().write(`${head}\r\n${body}`, length === body.length ? 'latin1' : 'utf8');
    });
  }

  #takeIdle(): Connection | undefined {
    for (let connection = this.#idle.pop(); connection; connection = this.#idle.pop()) {
      if (connection.socket.writable && performance.now() < connection.usableUntil) return connection;
      this.#close(connection);
    }
    return undefined;
  }

  #open(): Connection {
    const host = hostOf(this.#url);
    const port = Number(this.#url.port) || (this.#url.protocol === 'https:' ? 443 : 80);
    const socket = this.#connect({ host, port, servername: IP_ADDRESS.test(host) ? '' : host });
    const connection: Connection = { socket, isConnected: false, usableUntil: 0, exchange: undefined };
    awaitConnection(socket, this.#url, () => {
      connection.isConnected = true;
      socket.setNoDelay().setKeepAlive(true, TCP_KEEP_ALIVE_MS);
    });
    socket.setTimeout(this.#idleMs).on('timeout', () => connection.exchange ?? this.#close(connection));
    socket.on('data', (bytes: Buffer) => this.#onData(connection, bytes));
    socket.on('error', (error) => this.#close(connection, error));
    socket.on('close', () => this.#close(connection));
    socket.on('end', () => {
      const response = connection.exchange?.parser.end();
      if (response) connection.exchange?.resolve(response);
      this.#close(connection);
    });
    return connection;
  }

  #onData(connection: Connection, bytes: Buffer): void {
    const { socket, exchange } = connection;
    if (!exchange) return this.#close(connection);
    try {
      const response = exchange.parser.push(bytes);
      if (!response) return;
      exchange.resolve(response);
    } catch (error) {
      return this.#close(connection, error);
    }
    connection.exchange = undefined;
    const idleMs = Math.min(exchange.parser.keepAliveMs, this.#idleMs);
    // A server may answer before it has read the whole request.
    if (idleMs <= 0 || socket.writableLength > 0 || this.#idle.length === MAX_IDLE) return this.#close(connection);
    connection.usableUntil = performance.now() + idleMs;
    socket.unref();
    this.#idle.push(connection);
  }

  #close(connection: Connection, cause?: unknown): void {
    const { socket, exchange, isConnected } = connection;
    connection.exchange = undefined;
    this.#idle = this.#idle.filter((other) => other !== connection);
    socket.destroy();
    if (!exchange) return;
    // These are the errors of `node:http`.
    cause ??= Object.assign(new Error(exchange.parser.hasHead ? 'aborted' : 'socket hang up'), { code: 'ECONNRESET' });
    exchange.reject(isConnected ? cause : new NotSentError('cannot connect', { cause }));
  }
}
