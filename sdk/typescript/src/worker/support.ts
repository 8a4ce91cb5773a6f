// What the cluster does not accept. Calls go without a field of the worker protocol for a time, if it is unknown there.
import { CampanileError, isUnsupported } from '../errors.js';
import { now, RELEASE_UNHANDLED, type Result } from './messages.js';

/** The cluster may have been upgraded after this time. */
export const TRY_AGAIN_MS = 5 * 60_000;
/** The statuses of a request or an item that failed because of its contents. Repeating it unchanged cannot help. */
export const INVALID = [400, 413, 422];

/** A cluster may reject these fields of a result although it takes results in a claim. */
export const NEWER_THAN_CARRYING = [['failure'], ['unreadable']];
/** The fields that each release has added, the newest first. A cluster that rejects some may know all older ones. */
export const NEWER_FIELDS = [...NEWER_THAN_CARRYING, ['stack', 'output_tail', 'unhandled']];

export function hasAny(result: object | undefined, fields: string[]): boolean {
  return Object.entries(result ?? {}).some(([name, value]) => value && fields.includes(name));
}

export function without(result: Result, fields: string[]): Result {
  if (!hasAny(result, fields)) return result;
  if (result.result === 'decline') return RELEASE_UNHANDLED;
  return Object.fromEntries(Object.entries(result).filter(([name]) => !fields.includes(name))) as Result;
}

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
