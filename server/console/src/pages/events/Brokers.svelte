<!-- @component The brokers of the cluster, also those that the namespace may not use. -->
<script lang="ts">
  import { api, call } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Text from '../../components/Text.svelte';
  import { Live } from '../../state/live.svelte';

  const KINDS = { nats: 'NATS', kafka: 'Kafka', amqp: 'AMQP', mqtt: 'MQTT' };

  const brokers = new Live(() => call(api.GET('/v1/brokers')), 10_000);
</script>

<Card title="Brokers" hideTitle table>
  <Loaded data={brokers}>
    {#snippet children({ items })}
      {#if items.length}
        <table>
          <thead><tr><th>Broker</th><th>Kind</th><th>URL</th><th>Namespaces</th></tr></thead>
          <tbody>
            {#each items as { name, kind, url, namespaces = ['default'] } (name)}
              <tr>
                <td class="strong"><Text value={name} clip={24} /></td>
                <td>{KINDS[kind]}</td>
                <td class="muted mono"><Text value={url} clip={48} /></td>
                <td><Text value={namespaces.includes('*') ? 'all' : namespaces.join(', ') || 'none'} clip={40} /></td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else}
        <Empty title="No brokers" command="campanile broker put bus --url nats://127.0.0.1:4222">
          A broker says how the nodes reach NATS, Kafka, RabbitMQ or MQTT, for sources and for tasks that publish:
        </Empty>
      {/if}
    {/snippet}
  </Loaded>
</Card>
