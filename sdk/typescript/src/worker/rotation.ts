// Chooses the first queue of each claim by smooth weighted round-robin. This module does no I/O.

export type Weights = Readonly<Record<string, number>>;

/** Returns a function that gives the queues of the next claim. Without weights, their order never changes. */
export function rotation(queues: readonly string[], weights: Weights | undefined): () => string[] {
  if (!weights) return () => [...queues];
  const given = new Map(Object.entries(weights));
  const shares = queues.map((queue) => ({ queue, weight: given.get(queue) ?? 1, credit: 0 }));
  const total = shares.reduce((sum, { weight }) => sum + weight, 0);
  return () => {
    for (const share of shares) share.credit += share.weight;
    const first = shares.reduce((best, share) => (share.credit > best.credit ? share : best));
    first.credit -= total;
    return [first.queue, ...queues.filter((queue) => queue !== first.queue)];
  };
}
