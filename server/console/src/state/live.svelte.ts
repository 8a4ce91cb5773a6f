// Data that a page keeps current by polling. Polling costs a node the same however many runs there are, and it needs
// no connection that a proxy could buffer.
import { untrack } from 'svelte';
import { SvelteMap } from 'svelte/reactivity';

import { ApiError, nodeTime } from '../api/client';
import { session } from './session.svelte';

/**
 * A poll waits at least this many times as long as the fastest of the last few took. Slow queries then cannot load a
 * node, and a node that has stalled once is asked again soon.
 */
const BACKOFF = 10;
const POLLS_COMPARED = 3;
const MAX_WAIT_MS = 60_000;
/** A request without an answer after this long is given up, and its node counts as gone. */
const TIMEOUT_MS = 15_000;
const RETRY_MS = 2000;
/** Data counts as old once its next update is overdue by this long. */
const GRACE_MS = 3000;

let generation = $state(0);
/** When each piece of old data was loaded. */
const outdated = new SvelteMap<object, number>();

/** Returns when the oldest data on the page was loaded, if any is overdue. */
export function outdatedSince(): number | undefined {
  return outdated.size ? Math.min(...outdated.values()) : undefined;
}

/** Reloads all live data now. Called after every change. */
export function refresh(): void {
  generation++;
}

export class Live<T> {
  /** The latest data. It stays while the node is unreachable, while a changed query loads, and under an open dialog. */
  value = $state.raw<T>();
  error = $state.raw<Error>();
  /** Whether `value` is not yet the answer to the current query. */
  loading = $state(true);
  #loadedAt = $state<number>();
  #durations = Array<number>(POLLS_COMPARED).fill(0);

  /**
   * Calls `load` now, every `intervalMs` while the tab is visible, and whenever state changes that `load` reads before
   * its first `await`. Its signal is aborted when its result is no longer wanted. Must be created while a component
   * initializes.
   */
  constructor(load: (signal: AbortSignal) => Promise<T>, intervalMs = 3000) {
    let lastGeneration: number | undefined;
    $effect(() => {
      // Without a refresh, this runs again only because the query has changed.
      let isSameQuery = lastGeneration !== undefined && lastGeneration !== generation;
      lastGeneration = generation;
      const stop = new AbortController();
      let timer = 0;
      const poll = async (): Promise<void> => {
        const started = performance.now();
        const result = await Promise.race([load(stop.signal), timeout()]).then(
          (value) => ({ value, error: undefined }),
          (error: Error) => ({ value: undefined, error }),
        );
        if (stop.signal.aborted) return;
        this.#settle(result.value, result.error, isSameQuery);
        isSameQuery = true;
        const wait = result.error ? RETRY_MS : Math.max(intervalMs, this.#backoff(performance.now() - started));
        timer = window.setTimeout(pollWhenVisible, wait);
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

    $effect(() => {
      const loadedAt = this.#loadedAt;
      if (!loadedAt) return;
      const timer = setTimeout(() => outdated.set(this, loadedAt), intervalMs + GRACE_MS);
      return () => {
        clearTimeout(timer);
        outdated.delete(this);
      };
    });
  }

  #settle(value: T | undefined, error: Error | undefined, isSameQuery: boolean): void {
    this.error = error;
    if (error) {
      session.observe(error);
      if (error instanceof ApiError && error.retryable) return;
      // Without its data, a page would remove the dialog and what was typed into it.
      if (isSameQuery && this.value && document.querySelector('dialog[open]')) return;
    }
    this.value = value;
    this.loading = false;
    this.#loadedAt = nodeTime();
  }

  #backoff(duration: number): number {
    this.#durations = [...this.#durations.slice(1), duration];
    return Math.min(BACKOFF * Math.min(...this.#durations), MAX_WAIT_MS);
  }
}

function timeout(): Promise<never> {
  const error = new ApiError('The node does not respond.', 'unreachable', true);
  return new Promise((_, reject) => setTimeout(reject, TIMEOUT_MS, error));
}
