// Remembers that the cluster does not know a new field of the worker protocol, so that calls go without it for a time.
import { isUnsupported } from '../errors.js';
import { now } from './messages.js';

/** The cluster may have been upgraded after this time. */
const TRY_AGAIN_MS = 5 * 60_000;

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
