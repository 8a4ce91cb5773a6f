import { api, call, collect, type Listed, type NamePath, type Schemas } from '../../api/client';
import { errorOf } from '../../format/runs';

/** The most dead letters that one request may name. */
const MAX_NAMED = 1000;

const REFUSALS: Record<string, string> = {
  no_dead_letter: 'It is no longer a dead letter.',
  deduplicated: 'An unfinished run holds its dedup key.',
  invalid_field: "The payload lacks a valid value for one of its task's keys.",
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

function refusalOf({ code, detail }: Schemas['DeadRun']): string | undefined {
  return code ? (detail ?? REFUSALS[code] ?? code) : undefined;
}

async function change(action: 'replay' | 'purge', path: NamePath, body: Schemas['DeadRequest']) {
  const { runs } = await call(api.POST(`/v1/namespaces/{ns}/queues/{name}/dead/${action}`, { params: { path }, body }));
  const [result] = runs;
  const refusal = result ? refusalOf(result) : REFUSALS.no_dead_letter;
  if (refusal) throw new Error(refusal);
  return result;
}

/** Returns the id of the new run. Without a payload, it gets that of the dead letter. */
export async function replay(path: NamePath, id: string, payload?: unknown): Promise<string> {
  return (await change('replay', path, { runs: [id], payload }))?.replayed_as ?? '';
}

export async function purge(path: NamePath, id: string): Promise<void> {
  await change('purge', path, { runs: [id] });
}

/** Asks the node which dead letters it would replay, and why it would refuse the others. */
export async function previewReplay(
  path: NamePath,
  ids: string[],
  signal: AbortSignal,
  payload?: unknown,
): Promise<{ names: string[]; refused: [id: string, reason: string][] }> {
  const refusals = new Map<string, string>();
  for (let first = 0; first < ids.length; first += MAX_NAMED) {
    const body = { runs: ids.slice(first, first + MAX_NAMED), max: MAX_NAMED, payload, dry_run: true };
    const { runs } = await call(
      api.POST('/v1/namespaces/{ns}/queues/{name}/dead/replay', { params: { path }, body, signal }),
    );
    for (const result of runs) {
      const refusal = refusalOf(result);
      if (refusal) refusals.set(result.run, refusal);
    }
  }
  return { names: ids.filter((id) => !refusals.has(id)), refused: [...refusals] };
}

/** Returns the first line of a run's error without its ids and long numbers. A status such as 503 stays. */
export function groupOf(run: Schemas['RunView']): string {
  const [line = ''] = errorOf(run).trim().split('\n');
  return line
    .replace(/[\w-]{4,}/g, (word) => (/\d/.test(word) ? '…' : word))
    .slice(0, 200)
    .toWellFormed();
}
