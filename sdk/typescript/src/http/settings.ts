// Turns a client's options and the environment into validated settings.
import { checkRange, rejectUnknown } from '../checks.js';

/** Addresses of nodes: a list, or one string with commas. A bare port reuses the preceding host and path. */
export type Endpoints = string | readonly string[];
export type TokenFunction = () => string | Promise<string>;

export interface ClientOptions {
  /**
   * A token, or a function that is called at first and again after a 401. Default: `CAMPANILE_TOKEN`.
   *
   * The function may return a promise. In a worker, it cannot renew the token while a handler blocks the event loop,
   * but `tokenFile` can.
   */
  token?: string | TokenFunction;
  /** A file with the token, which is read at first and again after a 401. */
  tokenFile?: string;
  /** Default: `CAMPANILE_NAMESPACE`, or `default`. */
  namespace?: string;
  /**
   * A PEM file with the CAs to trust instead of the public ones. Each new connection reads it again. While it is
   * missing or invalid, its last valid content applies. Default: `CAMPANILE_CA`.
   */
  ca?: string;
  /** Recorded in the audit log and in a task's history. Default: `CAMPANILE_REASON`. */
  reason?: string;
  /**
   * Seconds for which a call keeps trying. Default: 30, with at most six back-offs.
   *
   * It is at most a day, and membership changes get more. A node that is silent for a third of it, and at least 10
   * seconds, counts as unreachable.
   */
  timeout?: number;
}

export interface Settings {
  endpoints: string[];
  token: string | TokenFunction | undefined;
  tokenFile: string | undefined;
  namespace: string;
  ca: string | undefined;
  /** The working directory when the client was made, for a relative `ca`. */
  directory: string;
  reason: string | undefined;
  timeout: number | undefined;
}

export const MAX_TIMEOUT = 86_400;
const DEFAULT_ENDPOINTS = 'http://127.0.0.1:7701,7702,7703';

/** An empty variable counts as unset. A browser has no variables. */
function variable(name: string): string | undefined {
  return globalThis.process?.env[`CAMPANILE_${name}`] || undefined;
}

/** Returns an empty string if the directory was deleted, or if the runtime has none. */
function workingDirectory(): string {
  try {
    return process.cwd();
  } catch {
    return '';
  }
}

export function resolveSettings(endpoints: Endpoints | undefined, options: ClientOptions): Settings {
  const { token, tokenFile, namespace, ca, reason, timeout, ...rest } = options;
  rejectUnknown(rest);
  if (timeout !== undefined) checkRange('timeout', timeout, 0.001, MAX_TIMEOUT);
  if (token !== undefined && tokenFile !== undefined) throw new TypeError('give either token or tokenFile, not both');
  return {
    endpoints: parseEndpoints(endpoints ?? variable('ENDPOINT') ?? DEFAULT_ENDPOINTS),
    token: tokenFile === undefined ? (token ?? variable('TOKEN')) : undefined,
    tokenFile,
    namespace: namespace ?? variable('NAMESPACE') ?? 'default',
    ca: ca ?? variable('CA'),
    directory: (ca ?? variable('CA')) ? workingDirectory() : '',
    reason: reason ?? variable('REASON'),
    timeout,
  };
}

function parseEndpoints(endpoints: Endpoints): string[] {
  const urls: URL[] = [];
  for (const entry of [endpoints].flat()) {
    if (typeof entry !== 'string') throw new TypeError('endpoints must be a string or a list of strings');
    for (const item of entry.split(/[\s,]+/).filter(Boolean)) {
      const isPort = /^\d+$/.test(item);
      const last = urls.at(-1);
      if (isPort && !last) throw new TypeError(`the port ${item} has no host before it`);
      urls.push(parseUrl(isPort && last ? `${last.protocol}//${last.hostname}:${item}${last.pathname}` : item));
    }
  }
  if (urls.length === 0) throw new TypeError('no endpoints were given');
  return urls.map(({ href }) => href.replace(/\/+$/, ''));
}

/** A path is the prefix under which a proxy serves the API. */
function parseUrl(text: string): URL {
  if (text.includes('@')) throw new TypeError('an endpoint cannot contain credentials: use the token option');
  const full = text.includes('://') ? text : `http://${text}`;
  const url = URL.canParse(full) ? new URL(full) : undefined;
  if (
    !url ||
    !['http:', 'https:'].includes(url.protocol) ||
    url.href !== url.origin + url.pathname ||
    url.port === '0'
  ) {
    throw new TypeError(`the endpoint "${text}" is not http://host:port or https://host:port, with an optional path`);
  }
  return url;
}
