// Keeps a function's log lines and progress from being repeated at each claim.
//
// It must never drop what the code does after its last stored step. A stored step may have left the code, so an effect
// is only held back, until the code shows whether it is still replaying.

/** The most effects that wait between two steps. Older ones are dropped. */
const MAX_HELD = 1000;

export class Replay {
  /** The stored steps, in any state, that the code has yet to reach. */
  #ahead = new Set<string>();
  #held: (() => void)[] = [];
  #isSuspended = false;

  begin(stored: Iterable<string>): void {
    this.#ahead = new Set(stored);
  }

  /** Does `effect`, unless an earlier claim has come this far. */
  unlessRepeated(effect: () => void): void {
    if (this.#ahead.size === 0 || this.#isSuspended) return effect();
    if (this.#held.push(effect) > MAX_HELD) this.#held.shift();
  }

  reach(step: string): void {
    if (this.#ahead.delete(step)) this.#held = [];
  }

  /** Comes before new work, and at the function's end. */
  suspend(): void {
    this.#isSuspended = true;
    for (const effect of this.#held.splice(0)) effect();
  }

  resume(): void {
    this.#isSuspended = false;
  }
}
