// Data that a page keeps current by polling. Polling costs a node the same however many runs there are, and it needs
// no connection that a proxy could buffer.
import { untrack } from 'svelte';

import { ApiError } from '../api/client';
import { session } from './session.svelte';

/** A poll waits at least this many times as long as the last took, so that slow queries cannot load a node. */
const BACKOFF = 10;
const MAX_WAIT_MS = 60_000;
/** A request without an answer after this long is given up, and its node counts as gone. */
const TIMEOUT_MS = 15_000;

let generation = $state(0);

/** Reloads all live data now. Called after every change. */
export function refresh(): void {
  generation++;
}

export class Live<T> {
  /** The latest data. It stays while the node is unreachable, and while a changed query loads. */
  value = $state.raw<T>();
  error = $state.raw<Error>();
  /** Whether `value` is not yet the answer to the current query. */
  loading = $state(true);

  /**
   * Calls `load` now, every `intervalMs` while the tab is visible, and whenever state changes that `load` reads before
   * its first `await`. Its signal is aborted when its result is no longer wanted. Must be created while a component
   * initializes.
   */
  constructor(load: (signal: AbortSignal) => Promise<T>, intervalMs = 3000) {
    $effect(() => {
      void generation;
      const stop = new AbortController();
      let timer = 0;
      const poll = async (): Promise<void> => {
        const started = performance.now();
        const result = await Promise.race([load(stop.signal), timeout()]).then(
          (value) => ({ value, error: undefined }),
          (error: Error) => ({ value: undefined, error }),
        );
        if (stop.signal.aborted) return;
        this.#settle(result.value, result.error);
        const wait = result.error ? 2000 : Math.min(BACKOFF * (performance.now() - started), MAX_WAIT_MS);
        timer = window.setTimeout(pollWhenVisible, Math.max(wait, result.error ? 0 : intervalMs));
      };
      const pollWhenVisible = (): void => {
        if (document.hidden) timer = window.setTimeout(pollWhenVisible, 500);
        else void poll();
      };
      untrack(() => (this.loading = true));
      void poll();
      return () => {
        stop.abort();
        clearTimeout(timer);
      };
    });
  }

  #settle(value: T | undefined, error: Error | undefined): void {
    if (error) session.observe(error);
    if (!(error instanceof ApiError && error.retryable)) this.value = value;
    this.error = error;
    this.loading = false;
  }
}

function timeout(): Promise<never> {
  const error = new ApiError('The node does not respond.', 'unreachable', true);
  return new Promise((_, reject) => setTimeout(reject, TIMEOUT_MS, error));
}
