<script lang="ts">
  import { api, call, nodeTime, type NamePath } from '../../api/client';
  import Action from '../../components/Action.svelte';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { count } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { session } from '../../state/session.svelte';
  import NewBackfill, { type Range } from './NewBackfill.svelte';

  let { path, createdAt }: { path: NamePath; createdAt: string } = $props();

  const backfills = new Live(
    () => call(api.GET('/v1/namespaces/{ns}/tasks/{name}/backfills', { params: { path } })),
    2000,
  );
  let range = $state.raw<Range>();

  /** Proposes the last day, or as much of it as came after the task's creation. */
  function propose(): void {
    range = { from: Math.max(Date.parse(createdAt) + 1, nodeTime() - 86_400_000), to: nodeTime() };
  }

  async function cancel(backfill: number): Promise<string> {
    const { state } = await call(
      api.POST('/v1/namespaces/{ns}/tasks/{name}/backfills/{backfill}/cancel', {
        params: { path: { ...path, backfill } },
      }),
    );
    if (state === 'finished') throw new Error('The backfill had already finished, so nothing was cancelled.');
    return 'Cancelled the backfill. Runs that have started go on.';
  }
</script>

<Card title="Backfills" table>
  {#snippet actions()}
    {#if session.may('run')}<button class="small" onclick={propose}>New backfill</button>{/if}
  {/snippet}
  <Loaded data={backfills}>
    {#snippet children({ items })}
      {#if items.length}
        <table>
          <thead>
            <tr>
              <th>State</th><th>From</th><th>To</th><th>Runs started</th><th class="wide-only">By</th><th
                class="wide-only"
              >
                Created
              </th><td></td>
            </tr>
          </thead>
          <tbody>
            {#each items as { id, state, from, to, started, total, by, created_at } (id)}
              <tr>
                <td><Badge {state} /></td>
                <td><Time at={from} /></td>
                <td><Time at={to} /></td>
                <td class="nowrap">{count(started)} of {count(total)}</td>
                <td class="wide-only"><Text value={by} clip={24} /></td>
                <td class="wide-only"><Time at={created_at} /></td>
                <td class="number">
                  {#if state === 'running' && session.may('run')}
                    <Action class="small" write={() => cancel(id)}>Cancel</Action>
                  {/if}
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

{#if range}<NewBackfill {path} {range} onclose={() => (range = undefined)} />{/if}
