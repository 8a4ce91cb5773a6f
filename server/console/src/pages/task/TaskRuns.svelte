<script lang="ts">
  import { api, call, collect, type NamePath, type Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import RunTable from '../../components/RunTable.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';

  let { path }: { path: NamePath } = $props();

  const STATES = {
    '': 'All',
    pending: 'Pending',
    running: 'Running',
    succeeded: 'Succeeded',
    failed: 'Failed',
    timed_out: 'Timed out',
  };

  const runs = new Live(() => {
    const state = (route.get('state') || undefined) as Schemas['RunState'] | undefined;
    return collect(rowCount(), (page) =>
      call(api.GET('/v1/namespaces/{ns}/tasks/{name}/runs', { params: { path, query: { state, ...page } } })),
    );
  });
</script>

<div class="row">
  <div class="grow"><Choice label="State" name="state" choices={STATES} /></div>
  <a href={route.to(['runs'], { task: path.name, state: route.get('state') })}>More filters and actions</a>
</div>
<Card title="Runs" hideTitle table>
  <Loaded data={runs}>
    {#snippet children(list)}
      {#if list.items.length}
        <RunTable runs={list.items} showsTask={false} />
      {:else}
        <Empty title={list.more ? 'No match so far' : 'No runs'}>
          A run appears when the task is due, or triggered.
        </Empty>
      {/if}
      <More {list} />
    {/snippet}
  </Loaded>
</Card>
