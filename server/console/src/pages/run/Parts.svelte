<script lang="ts">
  import { api, call, collect, type RunPath, type Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import RunTable from '../../components/RunTable.svelte';
  import { Live } from '../../state/live.svelte';

  let { path, parts }: { path: RunPath; parts: Schemas['PartsView'] } = $props();

  const runs = new Live(() =>
    collect(rowCount(), (query) => call(api.GET('/v1/namespaces/{ns}/runs/{id}/parts', { params: { path, query } }))),
  );
</script>

<Card title="Parts" table>
  {#snippet actions()}<span class="muted">
      {parts.succeeded} of {parts.total} succeeded, {parts.needed} must
    </span>{/snippet}
  <Loaded data={runs}>
    {#snippet children(list)}
      <RunTable runs={list.items} showsTask={false} />
      <More {list} />
    {/snippet}
  </Loaded>
</Card>
