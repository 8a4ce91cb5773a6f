// The errors of API calls, and the text of any thrown value.
import { shareClass } from './copies.js';
import type { Problem } from './generated/types.js';
import { errorsIn, isError } from './values.js';

export const UNKNOWN_FIELD = 'unknown_field';
const UPGRADE = 'if the field is spelled correctly, upgrade the nodes: an SDK needs nodes of its own release or later';

/** A failed API call. */
export class CampanileError extends Error {
  static {
    shareClass(this, 'CampanileError');
  }
  override name = 'CampanileError';
  /**
   * The API's error code, or one of the client's, such as `unreachable`.
   *
   * - `unreachable`: no node answered, and nothing was written.
   * - `outcome_unknown`: the write may have been applied. Repeat it with `idempotencyKey`. Any other last error is the
   *   `cause`.
   * - `invalid_response`: something other than a node answered, such as a proxy.
   * - `run_erased`: the run has succeeded, but its result is erased.
   * - `token_unavailable`: the token's function or file failed.
   * - `wait_timeout`: the run outlasted the `timeout` of a wait, and continues. In an outage, the last error is the
   *   `cause`.
   */
  readonly code: string;
  readonly detail: string;
  /** The HTTP status, if there was a response. */
  readonly status: number | undefined;
  /** The response's body, if a node rejected the request. */
  readonly problem: Problem | undefined;
  /** The key of a call that may have taken effect. Repeating the call with this key is safe. */
  readonly idempotencyKey?: string;
  /** The seconds in the response's `Retry-After`. */
  readonly retryAfter?: number;

  constructor(
    code: string,
    detail: string,
    options: { status?: number; problem?: Problem; cause?: unknown; idempotencyKey?: string; retryAfter?: number } = {},
  ) {
    const advice = code === UNKNOWN_FIELD ? ` (${UPGRADE})` : '';
    super(`${code}: ${detail}${advice}`, 'cause' in options ? { cause: options.cause } : {});
    this.code = code;
    this.detail = detail;
    this.status = options.status;
    this.problem = options.problem;
    this.idempotencyKey = options.idempotencyKey;
    this.retryAfter = options.retryAfter;
  }

  /** Whether the same call may succeed later. */
  get retryable(): boolean {
    return (
      this.problem?.retryable ??
      (['unreachable', 'outcome_unknown', 'wait_timeout'].includes(this.code) || this.status === 429)
    );
  }
}

/** A batch of which some items were not accepted. The others were. `code` is that of the first such item. */
export class BatchError<Result = unknown> extends CampanileError {
  static {
    shareClass(this, 'BatchError');
  }
  override name = 'BatchError';
  /** The result of each item, in order. */
  readonly results: Result[];

  constructor(results: Result[], failed: number, first: CampanileError, idempotencyKey?: string) {
    const detail = `${failed} of ${results.length} items failed, the first with: ${first.detail}`;
    super(first.code, detail, { status: first.status, problem: first.problem, cause: first, idempotencyKey });
    this.results = results;
  }
}

/** The outbox has jobs that will not run unless somebody acts. A worker logs it as an error. */
export class OutboxError extends Error {
  override name = 'OutboxError';
}

export function hasCode(error: unknown, ...codes: string[]): boolean {
  return error instanceof CampanileError && codes.includes(error.code);
}

export function errorOf(problem: Problem): CampanileError {
  return new CampanileError(problem.code, problem.detail, { status: problem.status, problem });
}

/** Returns the error of an item that a node has refused in one of the worker's calls. */
export function errorOfItem({ code, detail }: { code?: string | null; detail?: string | null }): CampanileError {
  return new CampanileError(code ?? 'invalid_response', detail ?? 'no reason was given');
}

/** Prints a warning about a call that succeeded, but probably did not do what the caller meant. */
export function warn(message: string): void {
  if (typeof globalThis.process?.emitWarning === 'function') process.emitWarning(message, 'CampanileWarning');
  else console.warn(`campanile: ${message}`);
}

const MAX_CHAIN = 9;

/** Returns a thrown value, followed by the errors inside it and by its causes. */
function chainOf(thrown: unknown, hasCause: (error: Error) => boolean): unknown[] {
  const chain: unknown[] = [];
  const add = (error: unknown): void => {
    if (chain.length === MAX_CHAIN || chain.includes(error)) return;
    chain.push(error);
    errorsIn(error).forEach(add);
    if (isError(error) && error.cause !== undefined && hasCause(error)) add(error.cause);
  };
  add(thrown);
  return chain;
}

function messageOf(error: unknown): string {
  if (isError(error)) return String(error.message || (errorsIn(error).length > 0 ? '' : error.name));
  return typeof error === 'object' ? JSON.stringify(error) : String(error);
}

/** Returns the message of a thrown value, followed by those of its causes. */
export function describe(thrown: unknown): string {
  try {
    // The message of a `CampanileError` already quotes its cause.
    const chain = chainOf(thrown, (error) => !(error instanceof CampanileError));
    return chain.map(messageOf).filter(Boolean).join(': ');
  } catch {
    return 'a value that cannot be printed';
  }
}

/** Returns the stack traces of a thrown value and of its causes. Other fields are left out: they may hold secrets. */
export function stackOf(thrown: unknown): string {
  try {
    const stacks = chainOf(thrown, () => true).map((error) => isError(error) && error.stack);
    return stacks.filter(Boolean).join('\nCaused by: ');
  } catch {
    return '';
  }
}
