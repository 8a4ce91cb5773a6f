// Joins a run's starts with its finished attempts. A start that was released has no attempt, and a webhook has no start.
import type { Schemas } from '../../api/client';

type Row = Partial<Pick<Schemas['AttemptRecord'], 'ended_at' | 'status' | 'error'>> & {
  number: number;
  result?: string;
  worker?: string;
  started_at?: string;
};

/** Returns a row for each start, and for each attempt without one, newest first. */
export function attemptRows({ state, starts = [], attempts }: Schemas['RunView']): Row[] {
  const rows = starts.map(({ attempt, worker, at, released }): Row => ({
    number: attempt,
    worker,
    started_at: at,
    result: released ? 'released' : undefined,
  }));
  const latest = rows.at(-1);
  for (const attempt of attempts) {
    const start = rows.findLast(({ number, result }) => number === attempt.number && !result);
    if (start) Object.assign(start, attempt);
    else rows.push({ ...attempt, worker: attempt.node ? `node ${attempt.node}` : undefined });
  }
  if (latest && state === 'running') latest.result ??= state;
  return rows.sort((a, b) => a.number - b.number).reverse();
}
