<!-- @component Selects states, and counts the runs in each that match the other filters. -->
<script lang="ts">
  import { api, call, collect } from '../../api/client';
  import { FAILURE_STATES, toneOf } from '../../format/states';
  import { count, countOf, sentenceCase } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { filterOf, pagesOf, selectedStates, STATES, type State } from './filter';

  let { isCounted }: { isCounted: boolean } = $props();

  type Total = [state: string, runs: number];

  /** The API has no count of the matches, so they are listed. */
  const COUNTED = 100;

  const path = { ns: route.ns };
  const selected = $derived(selectedStates());
  const lists = new Live(
    async (signal) =>
      isCounted ? Promise.all(STATES.map((state) => collect(COUNTED, pagesOf(filterOf([state]), signal), 1))) : [],
    10_000,
  );
  const isPartial = $derived(lists.value?.some(({ more }) => more));
  const totals = new Live(async () => {
    if (!isPartial) return undefined;
    const [namespace, { items }] = await Promise.all([
      call(api.GET('/v1/namespaces/{ns}', { params: { path } })),
      call(api.GET('/v1/namespaces/{ns}/run-counts', { params: { path } })),
    ]);
    const ended = (['succeeded', ...FAILURE_STATES, 'cancelled'] as const).map((state): Total => [
      state,
      items.reduce((sum, minute) => sum + minute[state], 0),
    ]);
    const now: Total[] = [
      ['live', namespace.live_runs],
      ['delayed', namespace.delayed_runs ?? 0],
    ];
    return `Runs of the whole namespace now: ${describe(now)}. Ended in the last 24 hours: ${describe(ended)}.`;
  }, 10_000);

  function describe(totals: Total[]): string {
    const texts = totals.flatMap(([state, total]) => (total ? `${count(total)} ${state.replace('_', ' ')}` : []));
    return texts.join(', ') || 'none';
  }

  function toggle(state: State): void {
    const kept = selected.filter((other) => other !== state && other !== 'delayed' && state !== 'delayed');
    route.set({ state: (selected.includes(state) ? kept : [...kept, state]).join() });
  }
</script>

<div class="row" role="group" aria-label="States">
  {#each STATES as state, index (state)}
    {const list = $derived(lists.value?.[index])}
    <button
      class="small legend"
      data-tone={toneOf(state)}
      aria-pressed={selected.includes(state)}
      onclick={() => toggle(state)}
    >
      {sentenceCase(state)}
      {#if list}<span class="number">{countOf(list)}</span>{/if}
    </button>
  {/each}
</div>
{#if isPartial}
  <p class="muted">
    A count with + covers only a part.
    {totals.value}
  </p>
{/if}

<style>
  button {
    gap: 0;
    margin: 0;
    border-color: var(--border);
    border-radius: 99px;
  }

  button[aria-pressed='true'] {
    border-color: var(--tone-mark);
    background: var(--tone-soft);
    color: var(--tone);
  }

  span {
    margin-inline-start: 6px;
    color: var(--text);
    font-weight: 600;
  }

  p {
    font-size: 13px;
  }
</style>
