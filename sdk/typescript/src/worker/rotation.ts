// Chooses the first queue of each claim by smooth weighted round-robin. This module does no I/O.

export type Weights = Readonly<Record<string, number>>;

export class Rotation {
  readonly #shares: { queue: string; weight: number; credit: number }[];

  /** Without weights, the order of the queues never changes. */
  constructor(queues: readonly string[], weights: Weights | undefined) {
    const given = new Map(Object.entries(weights ?? {}));
    this.#shares = queues.map((queue) => ({ queue, weight: weights ? (given.get(queue) ?? 1) : 0, credit: 0 }));
  }

  /** The queues of the next claim. */
  get order(): string[] {
    return this.#shares.toSorted((a, b) => b.credit + b.weight - a.credit - a.weight).map(({ queue }) => queue);
  }

  /** Counts a turn for each run of a claim, because claims differ in size. */
  charge(first: string | undefined, runs: number): void {
    const total = this.#shares.reduce((sum, { weight }) => sum + weight, 0);
    for (const share of this.#shares) share.credit += runs * (share.weight - (share.queue === first ? total : 0));
  }
}
