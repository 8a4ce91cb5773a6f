<script lang="ts">
  import { api, call, type NamePath } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { count } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { act } from '../../state/messages.svelte';
  import { session } from '../../state/session.svelte';
  import NewBackfill from './NewBackfill.svelte';

  let { path }: { path: NamePath } = $props();

  const backfills = new Live(
    () => call(api.GET('/v1/namespaces/{ns}/tasks/{name}/backfills', { params: { path } })),
    2000,
  );
  let isStarting = $state(false);

  async function cancel(backfill: number): Promise<string> {
    await call(
      api.POST('/v1/namespaces/{ns}/tasks/{name}/backfills/{backfill}/cancel', {
        params: { path: { ...path, backfill } },
      }),
    );
    return 'Cancelled the backfill. Runs that have started go on.';
  }
</script>

<Card title="Backfills" table>
  {#snippet actions()}
    {#if session.may('run')}<button class="small" onclick={() => (isStarting = true)}>New backfill</button>{/if}
  {/snippet}
  <Loaded data={backfills}>
    {#snippet children({ items })}
      {#if items.length}
        <table>
          <thead>
            <tr><th>State</th><th>From</th><th>To</th><th>Runs started</th><th>By</th><th>Created</th><td></td></tr>
          </thead>
          <tbody>
            {#each items as { id, state, from, to, started, total, by, created_at } (id)}
              <tr>
                <td><Badge {state} /></td>
                <td><Time at={from} /></td>
                <td><Time at={to} /></td>
                <td class="nowrap">{count(started)} of {count(total)}</td>
                <td><Text value={by} clip={24} /></td>
                <td><Time at={created_at} /></td>
                <td class="number">
                  {#if state === 'running' && session.may('run')}<button
                      class="small"
                      onclick={() => act(() => cancel(id))}
                    >
                      Cancel
                    </button>{/if}
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else}
        <Empty title="No backfills">A backfill runs the occurrences of a past range of time.</Empty>
      {/if}
    {/snippet}
  </Loaded>
</Card>

{#if isStarting}<NewBackfill {path} onclose={() => (isStarting = false)} />{/if}
