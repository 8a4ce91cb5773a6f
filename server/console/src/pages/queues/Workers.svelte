<!-- @component The workers of the namespace, or those that claim from one queue. -->
<script lang="ts">
  import { api, call, collect } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import Text from '../../components/Text.svelte';
  import WorkerTable from '../../components/WorkerTable.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';

  let { queue }: { queue?: string } = $props();

  const ns = route.ns;
  const workers = new Live(() =>
    collect(rowCount(), async (query) => {
      const page = await call(api.GET('/v1/namespaces/{ns}/workers', { params: { path: { ns }, query } }));
      return { ...page, items: page.items.filter(({ queues }) => !queue || queues?.includes(queue)) };
    }),
  );
</script>

<Card title="Workers" table>
  <Loaded data={workers}>
    {#snippet children(list)}
      {#if list.items.length}
        <WorkerTable workers={list.items}>
          {#snippet headers()}<th class="number wide-only">Capacity</th><th class="wide-only">Version</th>{/snippet}
          {#snippet cells({ capacity, version })}
            <td class="number wide-only">{capacity ?? ''}</td>
            <td class="muted wide-only"><Text value={version} clip={16} /></td>
          {/snippet}
        </WorkerTable>
      {:else}
        <Empty title="No workers">
          A worker appears when it first claims from {queue ? 'this' : 'a'} queue, with an SDK or over HTTP.
        </Empty>
      {/if}
      <More {list} />
    {/snippet}
  </Loaded>
</Card>
