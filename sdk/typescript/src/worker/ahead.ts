// Decides how many runs a claim asks for: those for free slots, and those that wait in the worker so that no slot idles
// during the next claim. This module does no I/O.

/** Runs wait only while jobs take at most this long, and the slots finish them within this time. */
const MAX_WORK_MS = 50;
const MAX_WAITING = 128;
/** The most runs of one claim. */
const MAX_RUNS = 1000;
/** The weight of a new time in a moving average. */
const WEIGHT = 0.2;

export interface ClaimSize {
  max: number;
  ahead: number;
}

function average(earlier: number | undefined, ms: number): number {
  return earlier === undefined ? ms : earlier + (ms - earlier) * WEIGHT;
}

export class ClaimSizer {
  readonly #slots: number;
  #jobMs: number | undefined;
  #claimMs: number | undefined;

  constructor(slots: number) {
    this.#slots = slots;
  }

  /** Notes how long a job had its slot. */
  noteJob(ms: number): void {
    this.#jobMs = average(this.#jobMs, ms);
  }

  /** Notes the time of a claim that cannot have waited for runs. */
  noteClaim(ms: number): void {
    this.#claimMs = average(this.#claimMs, ms);
  }

  /** `held` counts the runs that the worker has or may get, without those whose results the claim carries. */
  size(held: number, mayClaimAhead: boolean): ClaimSize {
    const max = Math.max(this.#slots - held, 0);
    const left = mayClaimAhead ? this.#slots + this.#target - held - max : 0;
    return { max, ahead: Math.max(Math.min(left, MAX_RUNS - max), 0) };
  }

  /** As many waiting runs as the slots finish during two claims. */
  get #target(): number {
    if (this.#jobMs === undefined || this.#jobMs > MAX_WORK_MS || !this.#claimMs) return 0;
    const workMs = Math.min(2 * this.#claimMs, MAX_WORK_MS);
    return Math.min(Math.ceil((this.#slots * workMs) / this.#jobMs), MAX_WAITING);
  }
}
