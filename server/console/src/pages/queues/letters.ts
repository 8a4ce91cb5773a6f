import { api, call, collect, type Listed, type NamePath, type Schemas } from '../../api/client';
import { errorOf } from '../../format/runs';

const REFUSALS: Record<string, string> = {
  no_dead_letter: 'It is no longer a dead letter.',
  deduplicated: 'An unfinished run holds its dedup key.',
  run_live: "Its task's overlap policy would cancel another run.",
};

/** Lists a queue's oldest dead letters. */
export function readLetters(
  path: NamePath,
  max: number,
  signal: AbortSignal,
  task?: string,
): Promise<Listed<Schemas['RunView']>> {
  return collect(max, (page) =>
    call(api.GET('/v1/namespaces/{ns}/queues/{name}/dead', { params: { path, query: { task, ...page } }, signal })),
  );
}

async function change(action: 'replay' | 'purge', path: NamePath, id: string): Promise<void> {
  const { runs } = await call(
    api.POST(`/v1/namespaces/{ns}/queues/{name}/dead/${action}`, { params: { path }, body: { runs: [id] } }),
  );
  const code = runs[0]?.code;
  if (code) throw new Error(runs[0]?.detail ?? REFUSALS[code] ?? code);
}

export const replay = (path: NamePath, id: string): Promise<void> => change('replay', path, id);
export const purge = (path: NamePath, id: string): Promise<void> => change('purge', path, id);

/** Returns the first line of a run's error without its ids and long numbers. A status such as 503 stays. */
export function groupOf(run: Schemas['RunView']): string {
  const [line = ''] = errorOf(run).trim().split('\n');
  return line
    .replace(/[\w-]{4,}/g, (word) => (/\d/.test(word) ? '…' : word))
    .slice(0, 200)
    .toWellFormed();
}
