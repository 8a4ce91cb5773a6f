<script lang="ts">
  import { api, call, collect, type RunPath, type Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Empty from '../../components/Empty.svelte';
  import Filter from '../../components/Filter.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import RunTable from '../../components/RunTable.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';

  let { path, parts }: { path: RunPath; parts: Schemas['PartsView'] } = $props();

  const MAX_PARTS = 1000;

  const worker = $derived(route.get('worker').trim().toLowerCase());
  const hidesSucceeded = $derived(route.get('parts') === 'not_succeeded');
  const isFiltered = $derived(!!worker || hidesSucceeded);
  const runs = new Live(() =>
    collect(isFiltered ? MAX_PARTS : rowCount(), (query) =>
      call(api.GET('/v1/namespaces/{ns}/runs/{id}/parts', { params: { path, query } })),
    ),
  );

  function matches(run: Schemas['RunView']): boolean {
    return (run.worker ?? '').toLowerCase().includes(worker) && !(hidesSucceeded && run.state === 'succeeded');
  }
</script>

<Card title="Parts" table>
  {#snippet actions()}
    <span class="muted">{parts.succeeded} of {parts.total} succeeded, {parts.needed} must</span>
    <Choice label="Show" name="parts" choices={{ '': 'All', not_succeeded: 'Not succeeded' }} />
    <Filter label="Search by worker" name="worker" />
  {/snippet}
  <Loaded data={runs}>
    {#snippet children(list)}
      {const found = $derived(list.items.filter(matches))}
      <RunTable runs={found.slice(0, rowCount())} showsTask={false} showsWorker />
      {#if isFiltered && !found.length && !runs.loading}<Empty title="No parts match" />{/if}
      <More list={{ more: (list.more && !isFiltered) || found.length > rowCount() }} />
    {/snippet}
  </Loaded>
</Card>
