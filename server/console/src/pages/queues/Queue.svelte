<script lang="ts">
  import { Pause, Play } from 'lucide';

  import { api, call, collect } from '../../api/client';
  import Action from '../../components/Action.svelte';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Icon from '../../components/Icon.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import RunTable from '../../components/RunTable.svelte';
  import Tabs from '../../components/Tabs.svelte';
  import { count } from '../../format/text';
  import { duration, runDuration } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import DeadLetters from './DeadLetters.svelte';
  import Workers from './Workers.svelte';

  let { name }: { name: string } = $props();

  const path = $derived({ ns: route.ns, name });
  /** Webhooks wait in no queue. Only their dead letters are kept under this name. */
  const isWebhooks = $derived(name === '@http');
  const data = new Live(async () => {
    if (isWebhooks) return undefined;
    const [queue, runs] = await Promise.all([
      call(api.GET('/v1/namespaces/{ns}/queues/{name}', { params: { path } })),
      collect(rowCount(), (query) =>
        call(api.GET('/v1/namespaces/{ns}/queues/{name}/runs', { params: { path, query } })),
      ),
    ]);
    return { queue, runs };
  });

  async function setPaused(paused: boolean): Promise<string> {
    // A write replaces all settings, so they are read just before.
    const params = { path };
    const settings = await call(api.GET('/v1/namespaces/{ns}/queues/{name}', { params }));
    await call(api.PUT('/v1/namespaces/{ns}/queues/{name}', { params, body: { ...settings, paused } }));
    return `${paused ? 'Paused' : 'Resumed'} ${settings.name}.`;
  }
</script>

<PageHeader
  title={isWebhooks ? 'Dead letters of webhooks' : name}
  parents={[{ name: 'Queues', href: route.to(['queues']) }]}
>
  {#if data.value?.queue.paused}<Badge state="paused" />{/if}
  {#snippet actions()}
    {#if data.value && session.may('operate')}
      {const { paused } = $derived(data.value.queue)}
      <Action write={() => setPaused(!paused)}>
        <Icon icon={paused ? Play : Pause} />{paused ? 'Resume' : 'Pause'} queue
      </Action>
    {/if}
  {/snippet}
</PageHeader>

{#if isWebhooks}
  <DeadLetters {path} />
{:else}
  <Loaded {data}>
    {#snippet children({ queue, runs })}
      {const oldest = $derived(runs.items.find(({ state }) => state === 'pending'))}
      <Card title="Summary" hideTitle>
        <dl class="facts">
          <div>
            <dt>Waiting</dt>
            <dd>{count(queue.waiting)}</dd>
          </div>
          <div>
            <dt>Running</dt>
            <dd>{count(queue.leased)}</dd>
          </div>
          <div>
            <dt>Longest wait</dt>
            <dd>{oldest ? duration(runDuration(oldest)) : '–'}</dd>
          </div>
          <div>
            <dt>Concurrency limit</dt>
            <dd>{queue.concurrency ?? 'none'}</dd>
          </div>
          <div>
            <dt>Rate limit</dt>
            <dd>{queue.rate ?? 'none'}</dd>
          </div>
        </dl>
      </Card>
      <Tabs tabs={['runs', 'dead_letters', 'workers']} />
      {#if route.get('tab') === 'dead_letters'}
        <DeadLetters {path} />
      {:else if route.get('tab') === 'workers'}
        <Workers queue={name} />
      {:else}
        <Card title="Runs" hideTitle table>
          {#if runs.items.length}
            <RunTable runs={runs.items} />
          {:else if runs.more}
            <Empty title="No run found so far">The search has not reached this queue's runs yet.</Empty>
          {:else}
            <Empty title="The queue is empty">Runs that wait for a worker, or that a worker holds, appear here.</Empty>
          {/if}
          <More list={runs} />
        </Card>
      {/if}
    {/snippet}
  </Loaded>
{/if}
