<!-- @component The latest runs, oldest first. Failures are taller, so that color is not the only sign. -->
<script lang="ts">
  import type { Schemas } from '../api/client';
  import { toneOf } from '../format/states';
  import { sentenceCase, visible } from '../format/text';
  import { absoluteTime } from '../format/time';
  import { route } from '../state/route.svelte';

  let { runs = [] }: { runs?: (Schemas['RecentRun'] | Schemas['MachineRun'])[] } = $props();

  const bars = $derived(
    runs
      .toReversed()
      .map((run) =>
        'id' in run
          ? { id: run.id, state: run.state, at: run.scheduled_at, prefix: '' }
          : { id: run.run, state: run.state, at: run.started_at, prefix: `${visible(run.task)}: ` },
      ),
  );
</script>

<div>
  {#each bars as { id, state, at, prefix }, index (index)}
    {const label = $derived(`${prefix}${sentenceCase(state)}, ${absoluteTime(Date.parse(at))}`)}
    <a href={route.to(['runs', id])} data-tone={toneOf(state)} title={label} aria-label={label} tabindex="-1"></a>
  {:else}
    <span class="muted nowrap">No runs</span>
  {/each}
</div>

<style>
  div {
    display: flex;
    align-items: center;
    gap: 2px;
    height: 21px;
  }

  a {
    flex: none;
    width: 7px;
    height: 14px;
    border-radius: 2px;
    background: var(--tone-mark);
  }

  a[data-tone='bad'],
  a:hover {
    height: 20px;
  }
</style>
