// The filter of the list of runs. The list, its counts and the actions on all matches take it from here.
import { api, call, repeated, type Page, type Schemas } from '../../api/client';
import { labelError, labelTerms } from '../../format/labels';
import { FAILURE_STATES, LIVE_STATES } from '../../format/states';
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

const SPAN = /^(\d+(ms|[dhms]))+$/;
const INSTANT = /^\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)$/;

const parameter = (name: string): string | undefined => route.get(name).trim() || undefined;
const namedStates = (): string[] => route.get('state').split(',').filter(Boolean);

export function selectedStates(): State[] {
  return STATES.filter((state) => namedStates().includes(state));
}

function stateError(): string | undefined {
  const unknown = namedStates().find((name) => !STATES.some((state) => state === name));
  if (unknown) return `${unknown} is not a state of a run.`;
  const states = selectedStates();
  return states.includes('delayed') && states.length > 1 ? 'Delayed jobs can only be selected alone.' : undefined;
}

function boundError(bound: string | undefined): string | undefined {
  if (!bound || SPAN.test(bound) || (INSTANT.test(bound) && !Number.isNaN(Date.parse(bound)))) return undefined;
  return `${bound} is neither a time nor a span such as 1h30m.`;
}

/** Says what is not understood in the URL's filter. To ignore a part would select more runs than were meant. */
export function filterErrors(): { labels?: string; runLabels?: string; other?: string } {
  return {
    labels: labelError(route.get('labels')),
    runLabels: labelError(route.get('run_labels')),
    other: stateError() ?? boundError(parameter('since')) ?? boundError(parameter('until')),
  };
}

/** Returns the URL's filter, for these states. It must have no errors. */
export function filterOf(states: State[]): RunFilter {
  return {
    states: states.map((state) => (state === 'delayed' ? 'pending' : state)),
    delayed: states.length ? states.includes('delayed') : undefined,
    task: parameter('task'),
    since: parameter('since'),
    until: parameter('until'),
    labels: labelTerms(route.get('labels')),
    runLabels: labelTerms(route.get('run_labels')),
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
