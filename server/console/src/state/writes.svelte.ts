// Every write goes through a `Writer`. Pages use it by way of `Dialog`, `Bulk` and `Action`:
//
//   const pause: Write = async (header) => {
//     const name = task.name; // Read props before the first `await`: the page may be gone afterwards.
//     const { warnings } = await call(api.POST('…', { params: { path, header } }));
//     return { done: `Paused ${name}.`, warnings };
//   };
//   <Action write={pause}>Pause</Action>
//   <Dialog title="Pause?" action="Pause" submit={pause} {onclose}>…</Dialog>
//
// A write throws if nothing was done, also if the node says so in the body of a successful response.
import { ApiError, idempotencyKey, type IdempotencyKey } from '../api/client';
import { refresh } from './live.svelte';
import { announce } from './messages.svelte';
import { session } from './session.svelte';

export type Answer = {
  /** What has happened, as a sentence. */
  done: string;
  /** The node's warnings. They stay on the screen until the user dismisses them, on whatever page. */
  warnings?: readonly { message: string }[];
  /** The items that were left as they are, each with the reason. They stay like warnings. */
  refused?: readonly (readonly [name: string, reason: string])[];
};

/**
 * `header` is for routes that take an idempotency key. A sentence alone will do if a route has no warnings. No answer
 * means that nothing was written, because the user is asked first.
 */
export type Write = (header: IdempotencyKey) => Promise<Answer | string | undefined>;

/** Returns whether a write may have been carried out in spite of this error. */
function isOutcomeUnknown(error: unknown): boolean {
  return error instanceof ApiError && ['unreachable', 'outcome_unknown'].includes(error.code);
}

/** Says why a write has failed. */
export function explain(error: Error): string {
  if (isOutcomeUnknown(error))
    return `The outcome is unknown: the change may or may not have been made. ${error.message}`;
  return error instanceof ApiError ? error.messageWithField : error.message;
}

export function report({ done, warnings = [], refused = [] }: Answer): void {
  const details = [...refused.map(([name, reason]) => `${name}: ${reason}`), ...warnings.map(({ message }) => message)];
  announce(done, details.length ? 'warning' : 'good', details);
}

/** Makes the writes of one control, one at a time. */
export class Writer {
  isBusy = $state(false);
  #header = idempotencyKey();

  /** Reports the answer, or passes the reason for a failure to `fail`. Returns whether the write was made. */
  async send(write: Write, fail: (reason: string) => void): Promise<boolean> {
    if (this.isBusy) return false;
    this.isBusy = true;
    try {
      const answer = await write(this.#header);
      this.#header = idempotencyKey();
      if (!answer) return false;
      report(typeof answer === 'string' ? { done: answer } : answer);
      return true;
    } catch (error) {
      // The key stays until a request has succeeded, since the answer to an earlier one may have been lost.
      if (error instanceof ApiError) session.observe(error);
      else this.#header = idempotencyKey();
      fail(explain(error as Error));
      return false;
    } finally {
      this.isBusy = false;
      refresh();
    }
  }
}
