// Builds the request of an operation, and decides whether it may be sent twice. This module does no I/O.
import { checkRange } from '../checks.js';
import { EncodedLine, toJson } from '../json.js';
import { randomKey } from '../keys.js';
import { parseDuration } from '../time.js';
import { formatTimes } from './format-times.js';
import { MAX_TIMEOUT, type Settings } from './settings.js';
import type { TimeShape } from './times.js';
import { traces } from './trace.js';

/** The options that every call takes. */
export interface CallOptions {
  /** Abandons the call. A write may still take effect. */
  signal?: AbortSignal;
  /** Seconds for the call, with all its retries. */
  timeout?: number;
  /** Further headers, such as `traceparent` or `Campanile-Reason`. Undefined values are left out. */
  headers?: Record<string, string | undefined>;
}

/** An operation of the OpenAPI document. */
export interface Operation {
  id: string;
  method: string;
  path: string;
  /** Its `x-resend`, which says when a call may be sent again after a lost answer. */
  resend: 'read' | 'always' | 'with_key' | 'by_id' | 'never';
  /** The options that become query parameters. */
  query?: string[];
  /** The options that become headers, with the names of the headers. */
  headers?: Record<string, string>;
  /** The media types of the request's and the response's body, where they are not `application/json`. */
  sends?: string;
  returns?: string;
  /** The times in the options, and in `body`. */
  times?: Record<string, TimeShape>;
  /** The statuses of a success, where that is not only 200. */
  statuses?: number[];
  /** The fields that a success, or each of its lines, always has. */
  fields?: string[];
}

/** Sends an operation, with the names in its path, and returns the response's body. */
export type Send = <Response>(
  operation: Operation,
  names: Record<string, string | number>,
  body: unknown,
  options: CallOptions | undefined,
) => Promise<Response>;

export interface Call {
  operation: Operation;
  /** The encoded path and query. */
  target: string;
  headers: Record<string, string>;
  body: string | undefined;
  /** The number of lines in an NDJSON body. */
  lines: number | undefined;
  idempotencyKey: string | undefined;
  /** What a second execution does: nothing, because the call reads or is idempotent, or something. */
  effect: 'read' | 'idempotent' | 'once';
  /** Whether this is a trigger that means the same as a line of a batch. */
  mayShare: boolean;
  /** False if the caller has something better to do after a failure than to wait for another attempt. */
  mayRetry: boolean;
  /** How often the call may pause before another round of the nodes. A timeout that the user set lifts the limit. */
  maxBackOffs: number;
  /** How long a healthy node may take beyond the usual time, in milliseconds. */
  extraMs: number;
  timeout: number | undefined;
  signal: AbortSignal | undefined;
}

export const DEFAULT_BACK_OFFS = 6;
export const JSON_TYPE = 'application/json';
export const NDJSON_TYPE = 'application/x-ndjson';
/** Operations that may take a minute. */
const SLOW = new Set(['add_node', 'remove_node', 'transfer_leader', 'read_dump', 'delete_namespace', 'sync_tasks']);
const SLOW_MS = 60_000;
/** A sync that moves runs answers once it has moved all of them. */
const MOVING_SYNC_MS = 600_000;
const MAX_WAIT_MS = 60_000;
/** Operations that get no random key. `Client.trigger` adds one, and a replay takes one only for a list of runs. */
const NO_DEFAULT_KEY = new Set(['trigger_task', 'replay_dead']);

const TASK_ID = /^t(0|[1-9]\d{0,19})$/;
const PLAIN_NAME = /^[A-Za-z\d-]+$/;
const PLAIN_VALUE = /^[!-~]([ -~]*[!-~])?$/;

export function buildCall(
  { namespace, reason, timeout: clientTimeout }: Settings,
  operation: Operation,
  names: Record<string, string | number>,
  input: unknown,
  options: CallOptions = {},
): Call {
  const { signal, timeout, headers: extraHeaders, ...given } = options;
  const parameters = formatTimes('options', given, operation.times) as Record<string, unknown>;
  const body = formatTimes('the body', input, operation.times?.body);
  if (timeout !== undefined) checkRange('timeout', timeout, 0.001, MAX_TIMEOUT);
  const headers: Call['headers'] = {};
  if (reason !== undefined || extraHeaders) setHeaders(headers, { 'campanile-reason': reason, ...extraHeaders });
  const trace = traces.storage?.getStore();
  if (trace && !('traceparent' in headers)) setHeaders(headers, { ...trace });
  const query: string[] = [];
  for (const [name, value] of Object.entries(parameters)) {
    const header = operation.headers?.[name];
    if (!header && !operation.query?.includes(name)) throw new TypeError(`unknown option "${name}"`);
    if (value === undefined || value === null) continue;
    if (header) setHeader(headers, header, String(value));
    else query.push(...[value].flat().map((item) => `${name}=${encodeURIComponent(String(item))}`));
  }
  const takesKey = operation.headers?.idempotencyKey !== undefined;
  if (takesKey && !('idempotency-key' in headers) && !NO_DEFAULT_KEY.has(operation.id)) {
    headers['idempotency-key'] = randomKey();
  }
  const sends = operation.sends ?? JSON_TYPE;
  if (body !== undefined) headers['content-type'] = sends;
  const path = operation.path.replace(/{(\w+)}/g, (_, name: string) =>
    encodeSegment(name, name === 'ns' && !('ns' in names) ? namespace : names[name]),
  );
  const wait = parameters.wait ?? (operation.id === 'claim' && (body as ClaimFields)?.wait);
  const effect = effectOf(operation, names, headers, body);
  const json = sends === NDJSON_TYPE ? encodeLines(body) : body === undefined ? undefined : toJson(body);
  const isKeyedTrigger = operation.id === 'trigger_task' && effect === 'idempotent' && query.length === 0;
  return {
    operation,
    target: query.length > 0 ? `${path}?${query.join('&')}` : path,
    headers,
    body: json,
    lines: sends === NDJSON_TYPE ? (body as unknown[]).length : undefined,
    idempotencyKey: (takesKey && headers['idempotency-key']) || undefined,
    effect,
    mayShare: isKeyedTrigger && json?.[0] === '{' && (body as { key?: string }).key === undefined,
    mayRetry: true,
    maxBackOffs: (timeout ?? clientTimeout) === undefined ? DEFAULT_BACK_OFFS : Infinity,
    extraMs: wait ? waitMs(String(wait)) : workMs(operation, body),
    timeout,
    signal,
  };
}

function encodeLines(items: unknown): string {
  if (!Array.isArray(items)) throw new TypeError('the body must be a list');
  return items.map((item) => `${item instanceof EncodedLine ? item.text : toJson(item)}\n`).join('');
}

function setHeaders(headers: Call['headers'], values: Record<string, string | undefined>): void {
  for (const [name, value] of Object.entries(values)) if (value !== undefined) setHeader(headers, name, value);
}

/** A header has one character for each byte, and nodes read the bytes as UTF-8. */
function setHeader(headers: Call['headers'], name: string, value: string): void {
  if (typeof value === 'string' && PLAIN_NAME.test(name) && PLAIN_VALUE.test(value)) {
    headers[name.toLowerCase()] = value;
  } else {
    // `Headers` is slow, but knows what to trim and what to refuse.
    const bytes = Array.from(new TextEncoder().encode(value), (byte) => String.fromCharCode(byte)).join('');
    Object.assign(headers, Object.fromEntries(new Headers([[name, bytes]])));
  }
}

type ClaimFields = { wait?: string; claim_id?: string } | undefined;

/** The ISO 8601 form counts as the longest wait. */
function waitMs(wait: string): number {
  return /^\d/.test(wait) ? Math.min(parseDuration(wait), MAX_WAIT_MS) : MAX_WAIT_MS;
}

function workMs({ id }: Operation, body: unknown): number {
  if (id === 'sync_tasks' && (body as { move_runs?: boolean } | undefined)?.move_runs) return MOVING_SYNC_MS;
  return SLOW.has(id) ? SLOW_MS : 0;
}

function encodeSegment(name: string, value: unknown): string {
  // A URL parser removes the segments `.` and `..` even if they are escaped, which would address another resource.
  if (!['string', 'number'].includes(typeof value) || /^\.{0,2}$/.test(String(value))) {
    throw new TypeError(`${JSON.stringify(value)} is not a valid ${name === 'ns' ? 'namespace' : name}`);
  }
  return encodeURIComponent(String(value));
}

function effectOf(
  { id, resend }: Operation,
  names: Record<string, string | number>,
  headers: Call['headers'],
  body: unknown,
): Call['effect'] {
  switch (resend) {
    case 'read':
      return 'read';
    case 'always':
      // The repeat of a conditional write would fail because the first one succeeded.
      return 'if-match' in headers || 'if-none-match' in headers ? 'once' : 'idempotent';
    case 'with_key':
      return (id === 'claim' ? (body as ClaimFields)?.claim_id : headers['idempotency-key']) ? 'idempotent' : 'once';
    case 'by_id':
      return isTaskId(String(names.name)) ? 'idempotent' : 'once';
    case 'never':
      return 'once';
  }
}

/** A larger number is a valid name. */
function isTaskId(name: string): boolean {
  return TASK_ID.test(name) && BigInt(name.slice(1)) < 2n ** 64n;
}
