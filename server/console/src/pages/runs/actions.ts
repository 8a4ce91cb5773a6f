// Retries or cancels all runs that match a filter. The API previews the selection. The runs are then changed by their
// ids, because the same filter could by then select runs that nobody has seen.
import { api, call, collect, type IdempotencyKey, type RunPath, type Schemas } from '../../api/client';
import { MAX_AT_ONCE, type Outcome, type Preview } from '../../components/Bulk.svelte';
import { FAILURE_STATES, LIVE_STATES } from '../../format/states';
import { instant } from '../../format/time';
import { replay } from '../queues/letters';
import type { RunFilter } from './filter';

export type RunAction = {
  name: 'retry' | 'cancel';
  verb: string;
  past: string;
  consequence: string;
  /** The states of the runs that it can change. */
  states: readonly Schemas['RunState'][];
  apply: (path: RunPath, header: IdempotencyKey) => Promise<Outcome>;
};

/** A page of a selection may be empty, such as when its runs have all been retried. */
const MAX_PAGES = 100;
const DETAILS_SHOWN = 5;

/** The runs of the latest preview that failed after a cancel. Retrying them only finishes their undos. */
let onlyUndone = new Set<string>();

export const ACTIONS: RunAction[] = [
  {
    name: 'retry',
    verb: 'Retry',
    past: 'Retried',
    consequence:
      'Each starts a new run of the current version with the payload that it had, the oldest first. ' +
      'A workflow keeps the results of its steps. ' +
      'One that failed after a cancel only finishes its undos. ' +
      'Runs that were retried or purged are not listed. To list cancelled runs, select that state.',
    states: [...FAILURE_STATES, 'cancelled'],
    apply: retry,
  },
  {
    name: 'cancel',
    verb: 'Cancel',
    past: 'Cancelled',
    consequence: 'Each is stopped, even if it has started since this preview. A workflow undoes its finished steps.',
    states: LIVE_STATES,
    apply: (path) => call(api.POST('/v1/namespaces/{ns}/runs/{id}/cancel', { params: { path } })),
  },
];

export async function preview(action: RunAction, ns: string, filter: RunFilter, signal: AbortSignal): Promise<Preview> {
  const toMap = (labels: string[]): Record<string, string> =>
    Object.fromEntries(labels.map((label) => label.split(/=(.*)/s, 2)));
  const toTime = (bound?: string): string | undefined => bound && new Date(instant(bound)).toISOString();
  const selection: Schemas['RunSelection'] = {
    dry_run: true,
    states: filter.states.filter((state) => action.states.includes(state)),
    delayed: filter.delayed,
    task: filter.task,
    labels: toMap(filter.labels),
    run_labels: toMap(filter.runLabels),
    since: toTime(filter.since),
    until: toTime(filter.until),
  };
  const read = async ({ limit, page_token }: { limit: number; page_token?: string }) => {
    const request = { params: { path: { ns } }, body: { ...selection, max: limit, page_token }, signal };
    const { runs, next_page_token } = await call(api.POST(`/v1/namespaces/{ns}/runs:${action.name}`, request));
    return { items: runs, next_page_token };
  };
  const { items, more } = await collect(MAX_AT_ONCE, read, MAX_PAGES);
  signal.throwIfAborted();
  const noted = items.filter(({ code, detail }) => detail && !code);
  onlyUndone = new Set(noted.map(({ run }) => run));
  return {
    names: items.filter(({ code }) => !code).map(({ run }) => run),
    refused: items.flatMap(({ run, code, detail }) => (code ? [[run, detail ?? code] as const] : [])),
    warnings: noted.slice(0, DETAILS_SHOWN).map(({ run, detail }) => ({ message: `${run}: ${detail}` })),
    more,
  };
}

/** Like a retry by filter, this does not repeat a retry, as a plain retry may. */
async function retry(path: RunPath, header: IdempotencyKey): Promise<Outcome> {
  const read = (id: string) => call(api.GET('/v1/namespaces/{ns}/runs/{id}', { params: { path: { ...path, id } } }));
  const run = await read(path.id);
  // A step's run is left to the retry of its workflow run. That is no failure.
  if (run.workflow && (await read(run.workflow.run)).retried_as) return {};
  if (run.retried_as) throw new Error(`It has been retried meanwhile, as ${run.retried_as}.`);
  // A fan-out is no dead letter: its failed parts are.
  if (!run.steps && !run.parts && run.state !== 'cancelled') {
    await replay({ ns: path.ns, name: run.queue ?? '@http' }, run.id);
    return {};
  }
  const body: Schemas['RetryRequest'] = onlyUndone.has(run.id) ? { from: 'undo', version: 'latest' } : {};
  const started = await call(api.POST('/v1/namespaces/{ns}/runs/{id}/retry', { params: { path, header }, body }));
  if (started.deduplicated) throw new Error(`Run ${started.run} holds its dedup key.`);
  return { warnings: started.warnings };
}
