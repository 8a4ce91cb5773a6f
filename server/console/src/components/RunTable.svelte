<script lang="ts">
  import type { Schemas } from '../api/client';
  import { errorOf, isBeforeDue, isParked, listedAt, progressOf, stateOf } from '../format/runs';
  import { LATE_AFTER_MS } from '../format/states';
  import { duration, runDuration, runWait } from '../format/time';
  import { route } from '../state/route.svelte';
  import Badge from './Badge.svelte';
  import Labels from './Labels.svelte';
  import ParentRun from './ParentRun.svelte';
  import Text from './Text.svelte';
  import Time from './Time.svelte';
  import WorkBadges from './WorkBadges.svelte';

  type Props = {
    runs: Schemas['RunView'][];
    showsTask?: boolean;
    showsWorker?: boolean;
    /** Shows the time that `since` and `until` select by, in place of the scheduled one. */
    showsListedTime?: boolean;
    /** The id of a row to highlight. */
    current?: string;
  };
  let { runs, showsTask = true, showsWorker = false, showsListedTime = false, current }: Props = $props();

  function note(run: Schemas['RunView']): string {
    if (isParked(run)) return '';
    if (run.steps) return errorOf(run) || `${run.steps.succeeded ?? 0} of ${run.steps.total} steps succeeded`;
    return errorOf(run) || (run.attempt > 1 ? `${run.attempt} attempts` : '');
  }
</script>

<table>
  <thead>
    <tr>
      <th>Run</th>
      {#if showsTask}<th>Task</th>{/if}
      {#if showsWorker}<th>Worker</th>{/if}
      <th>State</th>
      <th>{showsListedTime ? 'Ended or created' : 'Scheduled'}</th>
      <th class="number wide-only">Duration</th>
      <th class="wide-only">Details</th>
    </tr>
  </thead>
  <tbody>
    {#each runs as run (run.id)}
      {const task = $derived(run.workflow?.task ?? run.task)}
      {const wait = $derived(runWait(run) ?? 0)}
      <tr class={{ selected: run.id === current }}>
        <td><a class="mono" href={route.to(['runs', run.id])}>{run.id}</a></td>
        {#if showsTask}
          <td>
            {#if task}<a href={route.to(['tasks', task])}><Text value={task} clip={36} /></a>{/if}
            {#if run.workflow}<ParentRun of={run.workflow} />{:else if run.called_by}<ParentRun
                of={run.called_by}
              />{/if}
          </td>
        {/if}
        {#if showsWorker}<td><Text value={run.worker ?? (run.node ? `node ${run.node}` : '–')} clip={30} /></td>{/if}
        <td><Badge state={stateOf(run)} /> <WorkBadges {run} /></td>
        <td>
          {#if showsListedTime}
            <Time at={listedAt(run)} />
            {#if isBeforeDue(run)}<p class="muted nowrap">Due <Time at={run.due_at} /></p>{/if}
          {:else}
            <Time at={isBeforeDue(run) ? run.due_at : run.scheduled_at} />
          {/if}
        </td>
        <td class="number wide-only">{isBeforeDue(run) ? '–' : duration(runDuration(run))}</td>
        <td class="muted wide-only">
          <div class="row details">
            {#if note(run)}<Text value={note(run)} clip={46} />{/if}
            {#if progressOf(run)}<span class="nowrap">{progressOf(run)} done</span>{/if}
            {#if run.backfill && showsListedTime}<span class="nowrap">
                Backfill of <Time at={run.scheduled_at} />
              </span>{/if}
            {#if wait > LATE_AFTER_MS}<span class="nowrap">Waited {duration(wait)}</span>{/if}
            {#if run.retried_as}
              <a class="nowrap" href={route.to(['runs', run.retried_as])}>Retried as {run.retried_as}</a>
            {/if}
            <Labels labels={run.labels} max={2} of="runs" />
          </div>
        </td>
      </tr>
    {/each}
  </tbody>
</table>

<style>
  .details {
    row-gap: 2px;
  }
</style>
