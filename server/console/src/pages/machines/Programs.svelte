<!-- @component The tasks and steps that a machine has programs for. The names are drawn only on request. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Text from '../../components/Text.svelte';
  import { count, plural } from '../../format/text';

  let { machine }: { machine: Schemas['MachineView'] } = $props();

  const { tasks, more_tasks, any_task } = $derived(machine);
  let open = $state(false);
</script>

{#if tasks.length}
  <details bind:open>
    <summary class="nowrap">{plural(tasks.length + more_tasks, 'task')}{any_task ? ' and any other' : ''}</summary>
    {#if open}
      <ul>
        {#each tasks as task, index (index)}<li><Text value={task} clip={30} /></li>{/each}
        {#if more_tasks}<li class="muted">and {count(more_tasks)} more</li>{/if}
      </ul>
    {/if}
  </details>
{:else}
  <span class="nowrap">{any_task ? 'Any task' : 'None'}</span>
{/if}

<style>
  summary {
    cursor: pointer;
  }

  ul {
    margin: 4px 0 0;
    padding: 0;
    list-style: none;
  }
</style>
