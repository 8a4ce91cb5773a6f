// Bounds the calls in flight. Thousands of connections at once would all time out, so further calls wait in order.

export class Turns {
  #free: number;
  readonly #waiting = new Set<() => void>();

  constructor(limit: number) {
    this.#free = limit;
  }

  /** Waits for a turn, which the caller must `release`. Returns false if `signal` aborts or `limitMs` passes first. */
  take(signal: AbortSignal | undefined, limitMs: number | undefined): boolean | Promise<boolean> {
    if (signal?.aborted) return false;
    if (this.#free > 0) {
      this.#free--;
      return true;
    }
    return new Promise((resolve) => {
      const end = (hasTurn: boolean): void => {
        this.#waiting.delete(grant);
        clearTimeout(timer);
        signal?.removeEventListener('abort', giveUp);
        resolve(hasTurn);
      };
      const grant = () => end(true);
      const giveUp = () => end(false);
      const timer = limitMs === undefined ? undefined : setTimeout(giveUp, limitMs);
      signal?.addEventListener('abort', giveUp);
      this.#waiting.add(grant);
    });
  }

  release(): void {
    const grant = this.#waiting.values().next().value;
    if (grant) grant();
    else this.#free++;
  }
}
