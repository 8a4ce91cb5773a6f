// The errors of API calls.
import type { Problem } from './generated/types.js';

/** A failed API call. */
export class CampanileError extends Error {
  override name = 'CampanileError';
  /** The API's error code, or `unreachable`, `invalid_response` or `token_unavailable` from the client. */
  readonly code: string;
  readonly detail: string;
  /** The HTTP status, if there was a response. */
  readonly status: number | undefined;
  /** The response's body, if a node rejected the request. */
  readonly problem: Problem | undefined;

  constructor(code: string, detail: string, options: { status?: number; problem?: Problem; cause?: unknown } = {}) {
    super(`${code}: ${detail}`, 'cause' in options ? { cause: options.cause } : {});
    this.code = code;
    this.detail = detail;
    this.status = options.status;
    this.problem = options.problem;
  }

  /** Whether the same call may succeed later. */
  get retryable(): boolean {
    return this.problem?.retryable ?? ['unreachable', 'outcome_unknown'].includes(this.code);
  }
}

const MAX_CAUSES = 8;

/** Returns the message of a thrown value, followed by those of its causes. */
export function describe(thrown: unknown): string {
  const messages: string[] = [];
  try {
    let error = thrown;
    do {
      if (error instanceof AggregateError && !error.message) error = error.errors[0];
      if (error instanceof Error) messages.push(String(error.message || error.name));
      else messages.push(typeof error === 'object' ? JSON.stringify(error) : String(error));
      error = error instanceof Error && !(error instanceof CampanileError) ? error.cause : undefined;
    } while (error !== undefined && messages.length <= MAX_CAUSES);
  } catch {
    messages.push('a value that cannot be printed');
  }
  return messages.join(': ');
}
