// Decides what a response means. It must never take another program's response, such as a proxy's, for a success.
import { CampanileError } from '../errors.js';
import type { Problem } from '../generated/types.js';
import { JSON_TYPE, NDJSON_TYPE, type Call } from './call.js';
import type { HttpResponse } from './transport.js';

/**
 * What a failed attempt says about the request. `permanent`: a retry would fail too. `node`: no effect, and another
 * node may serve it. `busy`: no effect, and the whole cluster is busy. `unknown`: it may have taken effect.
 */
type FailureKind = 'permanent' | 'node' | 'busy' | 'unknown';
type Failure = { kind: FailureKind; error: CampanileError };
export type Outcome = Failure | { kind: 'success'; value: unknown };

const decoder = new TextDecoder();
const NODE_CODES = 'no_leader not_ready clock_skew shutting_down events_gone rate_limited disk_full'.split(' ');

export function failureKind(code: string): FailureKind {
  if (NODE_CODES.includes(code)) return 'node';
  if (code === 'overloaded' || code === 'catching_up') return 'busy';
  return code === 'outcome_unknown' || code === 'internal' ? 'unknown' : 'permanent';
}

export function classify(response: HttpResponse, call: Call, endpoint: string): Outcome {
  const { status } = response;
  const isSuccess = status >= 200 && status < 300;
  const success = isSuccess && readSuccess(response, call);
  if (success) return { kind: 'success', ...success };
  const retryAfter = readRetryAfter(response.retryAfter);
  const problem = parse(decoder.decode(response.body)) as Problem | null | undefined;
  if (!isSuccess && typeof problem?.code === 'string' && typeof problem.detail === 'string' && 'retryable' in problem) {
    const error = new CampanileError(problem.code, problem.detail, { status, problem, retryAfter });
    return { kind: failureKind(problem.code), error };
  }
  // The response is from a proxy or another program. After a 2xx or 5xx, the request may have taken effect.
  const detail = `${endpoint} returned ${status} with a body that is not the API's`;
  const kind = isSuccess || status >= 500 ? 'unknown' : status === 429 ? 'busy' : 'permanent';
  return { kind, error: new CampanileError('invalid_response', detail, { status, retryAfter }) };
}

/** Returns the value of a response that has the form which the operation promises. */
function readSuccess({ status, contentType, body }: HttpResponse, call: Call): { value: unknown } | undefined {
  const { returns = JSON_TYPE, statuses = [200], fields = [] } = call.operation;
  if (!statuses.includes(status)) return undefined;
  if (status === 204) return { value: undefined };
  if (!returns.endsWith('json'))
    return contentType?.startsWith(returns) === false ? undefined : { value: new Uint8Array(body) };
  const isValid = (value: unknown): boolean =>
    typeof value === 'object' && value !== null && fields.every((field) => field in value);
  const text = decoder.decode(body);
  if (returns !== NDJSON_TYPE) {
    const value = parse(text);
    return isValid(value) ? { value } : undefined;
  }
  const lines = text.split('\n').filter(Boolean).map(parse);
  return lines.length === call.lines && lines.every(isValid) ? { value: lines } : undefined;
}

function parse(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** The header has seconds or a date. */
function readRetryAfter(header = ''): number | undefined {
  return (
    Math.max(Number.isNaN(Number(header)) ? (Date.parse(header) - Date.now()) / 1000 : Number(header), 0) || undefined
  );
}
