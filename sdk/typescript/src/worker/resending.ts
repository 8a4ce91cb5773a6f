// When the result of an attempt or of a step is sent again. This module does no I/O.
//
// A result that is given up makes its work run twice. So a proxy's answer must never count as a node's refusal.
import { CampanileError, UNKNOWN_FIELD } from '../errors.js';
import type { Lease } from './lease.js';
import { now } from './messages.js';

export const RETRY_DELAY_MS = 250;
export const FORBIDDEN = 403;
/** The statuses of a request or an item that failed because of its contents. */
export const INVALID = [400, 413, 422];
/** How long a result first waits for its answer. */
const FIRST_TIMEOUT_MS = 2000;
/** The slowest link on which a call does not time out. */
const BYTES_PER_MS = 50;
/** A token may be replaced in a moment, and the other two are about the load or the link. */
const PASSING_STATUSES = [401, 408, 429];

/** `rejected`: the body cannot be sent as it is. `refused`: a node has said no. `late`: the lease has ended. */
export type Fate = 'resend' | 'rejected' | 'refused' | 'late';

/** Returns whether the same body would always fail. A node accepts an unknown field once it is upgraded. */
export function isRejectedBody(error: unknown): boolean {
  return error instanceof CampanileError && INVALID.includes(error.status ?? 0) && error.code !== UNKNOWN_FIELD;
}

/** Returns what becomes of a result after its call has failed. */
export function fateAfter(error: unknown, lease: Lease, isDraining: boolean): Fate {
  if (!(error instanceof CampanileError) || isRejectedBody(error)) return 'rejected';
  const { code, problem, status = 0 } = error;
  const mayPass = status >= 500 || PASSING_STATUSES.includes(status) || code === UNKNOWN_FIELD;
  if (problem && !problem.retryable && !mayPass) return 'refused';
  return lease.isOverdue(isDraining) ? 'late' : 'resend';
}

/** Returns whether one item may have spoiled the call for the others. A firewall forbids a body that it dislikes. */
export function mayBeDueToOneItem(error: unknown): boolean {
  return !(error instanceof CampanileError) || isRejectedBody(error) || error.status === FORBIDDEN;
}

/** A proxy's rejection is about the body only if the proxy passes an empty call, and then rejects the body again. */
export async function postResults<Item, Answer>(
  runs: Item[],
  post: (runs: Item[]) => Promise<Answer>,
): Promise<Answer> {
  try {
    return await post(runs);
  } catch (error) {
    if (!isRejectedBody(error) || (error as CampanileError).problem) throw error;
  }
  await post([]).catch((error: CampanileError) => {
    if (!error.problem) throw new CampanileError('unreachable', error.detail, { cause: error });
  });
  return post(runs);
}

export function transferMs(bytes: number): number {
  return bytes / BYTES_PER_MS;
}

/** The time for a call with results. It is twice what the last one took, so that a slow cluster still gets them. */
export class AnswerTimeout {
  readonly #longestMs: number;
  #ms = FIRST_TIMEOUT_MS;

  constructor(leaseMs: number) {
    this.#longestMs = Math.max(leaseMs / 3, 5000);
  }

  /** Makes a call of this size, whose timeout in seconds `send` gets. */
  async call<Answer>(bytes: number, send: (timeout: number) => Promise<Answer>): Promise<Answer> {
    const sentAt = now();
    let leastMs = FIRST_TIMEOUT_MS;
    try {
      return await send(this.seconds(bytes));
    } catch (error) {
      leastMs = this.#ms;
      throw error;
    } finally {
      this.#ms = Math.min(Math.max(2 * (now() - sentAt), leastMs), this.#longestMs);
    }
  }

  seconds(bytes: number): number {
    return (this.#ms + transferMs(bytes)) / 1000;
  }
}
