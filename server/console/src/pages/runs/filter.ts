// The filter of the list of runs. The list, its counts and the actions on all matches take it from here.
import { api, call, repeated, type Page, type Schemas } from '../../api/client';
import { FAILURE_STATES, LIVE_STATES } from '../../format/states';
import { labelsOf } from '../../format/text';
import { route } from '../../state/route.svelte';

/** To the API, a delayed job is `pending`. Here it is in a state of its own, which is selected alone. */
export const STATES = ['delayed', ...LIVE_STATES, 'succeeded', ...FAILURE_STATES, 'cancelled'] as const;
export type State = (typeof STATES)[number];

export type RunFilter = {
  states: Schemas['RunState'][];
  delayed?: boolean;
  task?: string;
  /** An instant, or a span before now. */
  since?: string;
  until?: string;
  labels: string[];
  runLabels: string[];
};

export function selectedStates(): State[] {
  const states = STATES.filter((state) => route.get('state').split(',').includes(state));
  return states.includes('delayed') ? ['delayed'] : states;
}

/** Returns the URL's filter, for these states. */
export function filterOf(states: State[]): RunFilter {
  const [task, since, until] = ['task', 'since', 'until'].map((name) => route.get(name).trim() || undefined);
  return {
    states: states.map((state) => (state === 'delayed' ? 'pending' : state)),
    delayed: states.length ? states.includes('delayed') : undefined,
    task,
    since,
    until,
    labels: labelsOf(route.get('labels')),
    runLabels: labelsOf(route.get('run_labels')),
  };
}

/** Returns a function that reads a page of the matches, newest first. */
export function pagesOf(
  { states, labels, runLabels, ...rest }: RunFilter,
  signal: AbortSignal,
): (page: { limit: number }) => Promise<Page<Schemas['RunView']>> {
  const path = { ns: route.ns };
  const query = { ...rest, state: states.join() || undefined, label: repeated(labels), run_label: repeated(runLabels) };
  return (page) =>
    call(api.GET('/v1/namespaces/{ns}/runs', { params: { path, query: { ...query, ...page } }, signal }));
}
