<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';

  let { attempts }: { attempts: Schemas['AttemptRecord'][] } = $props();
</script>

<Card title="Attempts" table>
  <table>
    <thead>
      <tr>
        <th>Attempt</th><th>Result</th><th>Ended</th><th class="wide-only">Status</th><th class="wide-only">
          Made by
        </th><th>Error</th>
      </tr>
    </thead>
    <tbody>
      {#each attempts.toReversed() as { number, result, ended_at, status, node, error }, index (index)}
        <tr>
          <td>{number}</td>
          <td><Badge state={result} /></td>
          <td><Time at={ended_at} /></td>
          <td class="wide-only">{status ?? ''}</td>
          <td class="wide-only nowrap">{node ? `node ${node}` : 'a worker'}</td>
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
