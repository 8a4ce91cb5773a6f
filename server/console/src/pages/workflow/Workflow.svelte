<!-- @component The steps of a run, as a graph or over time, and the selected step. A durable function has no graph. -->
<script lang="ts">
  import { api, call, collect, type RunPath, type Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import { count } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import Gantt from './Gantt.svelte';
  import Graph from './Graph.svelte';
  import StepDetail from './StepDetail.svelte';
  import { mostUrgent, stateOf, toneOfStep } from './steps';

  let { path, run }: { path: RunPath; run: Schemas['RunView'] } = $props();

  // The steps of a finished run are read again only after some of its work has been settled. Those of a function
  // also change in its retries, and while its calls are being cancelled.
  const isContinued = $derived(!!run.durable && !!run.retried_as);
  const ending = $derived(run.finished_at && !isContinued ? `${run.in_doubt} ${run.unsettled?.length}` : undefined);
  let last: { ending?: string; items: Schemas['StepView'][] } | undefined;
  const data = new Live(async () => {
    const current = ending;
    if (!last?.ending || last.ending !== current || last.items.some(({ kind, state }) => kind && state === 'running')) {
      const { items } = await collect(Infinity, (query) =>
        call(api.GET('/v1/namespaces/{ns}/runs/{id}/steps', { params: { path, query } })),
      );
      last = { ending: current, items };
    }
    return last.items;
  }, 1500);

  const steps = $derived(data.value ?? []);
  let lastSelected: string | undefined;
  const selected = $derived.by(() => {
    const named = steps.find(({ step }) => step === route.get('step'));
    // A step stays while it waits for an answer, so that its buttons do not become another step's.
    const waiting = steps.find(({ step, awaits_signal }) => step === lastSelected && awaits_signal);
    const step = named ?? waiting ?? mostUrgent(steps);
    lastSelected = step?.step;
    return step;
  });
  const states = $derived(
    [...new Set(steps.map(stateOf))].map((state) => steps.filter((step) => stateOf(step) === state)),
  );
</script>

<Card title="Steps">
  {#snippet actions()}
    {#each states as group (group[0]?.step)}
      {#if group[0]}
        {const state = $derived(stateOf(group[0]))}
        <a class="legend" data-tone={toneOfStep(group[0])} href={route.with({ view: 'gantt', state })}>
          {count(group.length)}
          {state.replace('_', ' ')}
        </a>
      {/if}
    {/each}
    {#if !run.durable}<Choice label="View" name="view" choices={{ '': 'Graph', gantt: 'Gantt' }} />{/if}
  {/snippet}
  <Loaded {data}>
    {#if isContinued}<p class="muted">
        A retry that continues this run shares these steps, and may have changed them.
      </p>{/if}
    {#if run.durable || route.get('view') === 'gantt'}
      <Gantt {steps} {run} selected={selected?.step} />
    {:else if selected}
      <Graph {steps} selected={selected.step} />
    {/if}
  </Loaded>
</Card>
{#if selected}
  <!-- Once the user works in a step, a poll no longer selects another. -->
  <div class="stack" onfocusin={() => route.set({ step: selected.step })}>
    {#key selected.step}<StepDetail {path} {run} step={selected} />{/key}
  </div>
{/if}
