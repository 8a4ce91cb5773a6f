// Turns what a handler returned or threw into the result of its attempt.
import { describe, stackOf } from '../errors.js';
import { MAX_VALUE_BYTES, toStoredJson } from '../json.js';
import { formatSeconds } from '../time.js';
import { errorsIn } from '../values.js';
import { PermanentError, Release, RetryLater, Throttled } from './job.js';
import type { Result } from './messages.js';

/** The cluster keeps 4 KiB of an error, and 16 KiB of a stack trace. */
const MAX_ERROR_LENGTH = 4096;
const MAX_STACK_LENGTH = 16_384;

export function shorten(text: string, length: number): string {
  return (text.length > length ? `${text.slice(0, length / 2)} … ${text.slice(-length / 2)}` : text).toWellFormed();
}

export function failure(thrown: unknown, retry: string): Extract<Result, { result: 'fail' }> {
  const stack = shorten(stackOf(thrown), MAX_STACK_LENGTH) || undefined;
  return { result: 'fail', error: shorten(describe(thrown), MAX_ERROR_LENGTH), retry, stack };
}

/** Returns the result that a handler asked for by throwing this, if it is one of the SDK's errors. */
export function requestedResult(thrown: unknown): Result | undefined {
  // A retry can help unless all the errors of an `AggregateError` rule it out.
  const errors = leavesOf(thrown, new Set());
  if (errors.length > 0 && errors.every((error) => error instanceof PermanentError)) return failure(thrown, 'never');
  const delays = errors.map((error) => (error instanceof RetryLater || error instanceof Release ? error.delay : NaN));
  if (errors.length === 0 || delays.includes(NaN)) return undefined;
  const delay = formatSeconds(delays.reduce((longest, next) => Math.max(longest, next)));
  if (!errors.every((error) => error instanceof Release)) return failure(thrown, delay);
  return {
    result: 'release',
    retry: delay,
    throttled: errors.some((error) => error instanceof Throttled) || undefined,
  };
}

function leavesOf(thrown: unknown, seen: Set<unknown>): unknown[] {
  if (seen.has(thrown)) return [];
  seen.add(thrown);
  const errors = errorsIn(thrown);
  return errors.length > 0 ? errors.flatMap((error) => leavesOf(error, seen)) : [thrown];
}

/**
 * Returns a handler's value as JSON text, and throws if it cannot be an output. An opaque object only goes to `warn`:
 * a handler such as `(job) => fetch(…)` returns one without meaning to, and its work is done.
 */
export function encodeOutput(output: unknown, warn: (problem: string) => void): string | undefined {
  return output === undefined || output === null ? undefined : toStoredJson(output, MAX_VALUE_BYTES, warn);
}
