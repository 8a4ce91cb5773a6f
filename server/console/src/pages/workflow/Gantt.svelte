<!-- @component When each step ran. Only the rows in view are rendered. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Filter from '../../components/Filter.svelte';
  import Text from '../../components/Text.svelte';
  import { sentenceCase } from '../../format/text';
  import { duration, runDuration } from '../../format/time';
  import { clock } from '../../state/clock.svelte';
  import { route } from '../../state/route.svelte';
  import { stateOf, toneOfStep, type Step } from './steps';

  let { steps, run, selected }: { steps: Step[]; run: Schemas['RunView']; selected?: string } = $props();

  const ROW_HEIGHT = 30;
  const RENDERED_ROWS = 40;

  let scrollTop = $state(0);
  const isFunction = $derived(!!run.durable);
  const startOf = (step: Step): number => (step.kept ? 0 : Date.parse(step.started_at ?? '') || Number.MAX_VALUE);
  const matches = $derived.by(() => {
    const search = route.get('search').toLowerCase();
    const state = route.get('state');
    const isMatch = (step: Step): boolean =>
      step.step.toLowerCase().includes(search) && (!state || stateOf(step) === state);
    const found = steps.filter(isMatch);
    return isFunction ? found : found.sort((a, b) => startOf(a) - startOf(b));
  });
  const first = $derived(
    Math.max(0, Math.min(Math.floor(scrollTop / ROW_HEIGHT) - 10, matches.length - RENDERED_ROWS)),
  );
  const total = $derived(Math.max(runDuration(run), 1));

  /** Returns the step's start, counted from the run's, and its length. A function's step may reach into other runs. */
  function spanOf({ started_at, finished_at, kept }: Step): [number, number] | undefined {
    if (!started_at || kept) return undefined;
    const start = Date.parse(started_at);
    return [start - Date.parse(run.fired_at), Math.max(0, (finished_at ? Date.parse(finished_at) : clock.now) - start)];
  }

  function percent(time: number): number {
    return 100 * Math.min(Math.max(time / total, 0), 1);
  }
</script>

<div class="row">
  <Filter label="Search steps" name="search" />
  {#if route.get('state')}
    <button class="small" onclick={() => route.set({ state: undefined })}>Show all states</button>
  {/if}
</div>
<div>
  <div class="line muted" aria-hidden="true">
    <span></span>
    <span class="axis"><span>0</span><span>{duration(total / 2)}</span><span>{duration(total)}</span></span>
  </div>
  <div class="rows" onscroll={(event) => (scrollTop = event.currentTarget.scrollTop)}>
    <div style:height="{matches.length * ROW_HEIGHT}px" style:padding-top="{first * ROW_HEIGHT}px">
      {#each matches.slice(first, first + RENDERED_ROWS) as step (step.step)}
        {const span = $derived(spanOf(step))}
        <button
          class="line"
          data-tone={toneOfStep(step)}
          aria-pressed={step.step === selected}
          onclick={() => route.set({ step: step.step })}
        >
          <span class="name">
            {#if step.kind}<span class="muted kind">{step.kind}</span>{/if}
            <Text value={step.step} />
          </span>
          <span class="track">
            {#if span}<span
                class="bar"
                style:left="{percent(span[0])}%"
                style:width="{percent(span[0] + span[1]) - percent(span[0])}%"
              ></span>{/if}
          </span>
          <span class="toned state">{sentenceCase(stateOf(step))}</span>
          <span class="muted number">{span ? duration(span[1]) : step.kept ? 'kept' : ''}</span>
        </button>
      {/each}
    </div>
    {#if !matches.length}<p class="muted">No step matches.</p>{/if}
  </div>
</div>

<style>
  .rows {
    max-height: 450px;
    overflow-y: auto;
    overflow-anchor: none;
  }

  .line {
    display: grid;
    grid-template-columns: minmax(80px, 18%) 1fr 104px 56px;
    gap: 12px;
    width: 100%;
    height: 30px;
    min-height: 0;
    padding: 0 8px;
    border: 0;
    font-size: 13px;
    text-align: start;
    outline-offset: -2px;
  }

  .line[aria-pressed='true'] {
    background: var(--accent-soft);
  }

  .axis {
    display: flex;
    justify-content: space-between;
    font-size: 12px;
    white-space: nowrap;
  }

  .name {
    overflow: hidden;
    text-overflow: ellipsis;
  }

  .kind {
    display: inline-block;
    width: 5ch;
  }

  .track {
    position: relative;
    height: 100%;
    border-inline: 1px solid var(--border);
  }

  .bar {
    position: absolute;
    top: 8px;
    min-width: 3px;
    height: 14px;
    border-radius: 3px;
    background: var(--tone-mark);
  }

  @media (max-width: 760px) {
    .line {
      grid-template-columns: 30% 1fr 52px;
    }

    .kind,
    .state {
      display: none;
    }
  }
</style>
