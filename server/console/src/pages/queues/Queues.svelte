<script lang="ts">
  import { api, call } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import QueueTable from '../../components/QueueTable.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import DeadLetterCounts from './DeadLetterCounts.svelte';
  import Workers from './Workers.svelte';

  const queues = new Live(() =>
    call(api.GET('/v1/namespaces/{ns}/queues', { params: { path: { ns: route.ns }, query: { include: 'age' } } })),
  );
</script>

<PageHeader title="Queues and workers">
  {#snippet actions()}<a class="button" href={route.to(['queues', '@http'])}>Dead letters of webhooks</a>{/snippet}
</PageHeader>

<Card title="Queues" table>
  <Loaded data={queues}>
    {#snippet children({ items })}
      {#if items.length}
        <QueueTable queues={items} />
      {:else}
        <Empty title="No queues yet" command="campanile task create hello --every 1m --queue greetings">
          Runs wait in a queue until a worker claims them. A queue appears when a task names it:
        </Empty>
      {/if}
    {/snippet}
  </Loaded>
</Card>
<DeadLetterCounts />
<Workers />
