// What the cluster does not accept. Calls go without a field of the worker protocol for a time, if it is unknown there.
import { CampanileError, isUnsupported } from '../errors.js';
import { now } from './messages.js';

/** The cluster may have been upgraded after this time. */
export const TRY_AGAIN_MS = 5 * 60_000;
/** The statuses of a request or an item that failed because of its contents. Repeating it unchanged cannot help. */
export const INVALID = [400, 413, 422];

export function isRejectedBody(error: unknown): boolean {
  return error instanceof CampanileError && INVALID.includes(error.status ?? 0);
}

export class FieldSupport {
  #rejectedUntil = 0;

  get isLikely(): boolean {
    return now() >= this.#rejectedUntil;
  }

  /** Takes the error code of a call that had the field. Returns whether to repeat the call without it. */
  isRejectedBy(code: string | null | undefined): boolean {
    if (!isUnsupported(code)) return false;
    this.#rejectedUntil = now() + TRY_AGAIN_MS;
    return true;
  }
}
