<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { attemptRows } from './starts';

  let { run }: { run: Schemas['RunView'] } = $props();
</script>

<Card title="Attempts" table>
  <table>
    <thead>
      <tr>
        <th>Attempt</th>
        <th>Result</th>
        <th>Made by</th>
        <th>Started</th>
        <th>Ended</th>
        <th class="wide-only">Status</th>
        <th>Error</th>
      </tr>
    </thead>
    <tbody>
      {#each attemptRows(run) as { number, result, worker, started_at, ended_at, status, error }, index (index)}
        <tr>
          <td>{number}</td>
          <td>
            {#if result}<Badge state={result} />{:else}–{/if}
          </td>
          <td><Text value={worker ?? '–'} clip={30} /></td>
          <td><Time at={started_at} /></td>
          <td><Time at={ended_at} /></td>
          <td class="wide-only">{status ?? ''}</td>
          <td class="error muted"><Text value={error} /></td>
        </tr>
      {/each}
    </tbody>
  </table>
</Card>

<style>
  .error {
    width: 50%;
    min-width: 220px;
    overflow-wrap: anywhere;
  }
</style>
