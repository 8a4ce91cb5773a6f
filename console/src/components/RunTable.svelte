<script lang="ts">
  import type { Schemas } from '../api/client';
  import { duration, runDuration } from '../format/time';
  import { route } from '../state/route.svelte';
  import Badge from './Badge.svelte';
  import Text from './Text.svelte';
  import Time from './Time.svelte';

  let { runs, showsTask = true }: { runs: Schemas['RunView'][]; showsTask?: boolean } = $props();

  function note(run: Schemas['RunView']): string {
    if (run.steps) return `${run.steps.succeeded ?? 0} of ${run.steps.total} steps succeeded`;
    const error = run.state === 'succeeded' ? '' : run.attempts.at(-1)?.error;
    return error || (run.attempt > 1 ? `${run.attempt} attempts` : '');
  }
</script>

<table>
  <thead>
    <tr>
      <th>Run</th>
      {#if showsTask}<th>Task</th>{/if}
      <th>State</th>
      <th>Fired</th>
      <th class="number wide-only">Duration</th>
      <th class="wide-only">Details</th>
    </tr>
  </thead>
  <tbody>
    {#each runs as run (run.id)}
      {const task = $derived(run.workflow?.task ?? run.task)}
      <tr>
        <td><a class="mono" href={route.to(['runs', run.id])}>{run.id}</a></td>
        {#if showsTask}
          <td>
            {#if task}<a href={route.to(['tasks', task])}><Text value={task} clip={36} /></a>{/if}
            {#if run.workflow}<span class="muted"><Text value="step {run.workflow.step}" clip={24} /></span>{/if}
          </td>
        {/if}
        <td><Badge state={run.state} /></td>
        <td><Time at={run.fired_at} /></td>
        <td class="number wide-only">{duration(runDuration(run))}</td>
        <td class="muted wide-only"><Text value={note(run)} clip={46} /></td>
      </tr>
    {/each}
  </tbody>
</table>
