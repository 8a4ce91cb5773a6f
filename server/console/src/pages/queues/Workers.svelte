<!-- @component The workers of the namespace, or those that claim from one queue. -->
<script lang="ts">
  import { api, call, collect } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { Live } from '../../state/live.svelte';
  import { act } from '../../state/messages.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';

  let { queue }: { queue?: string } = $props();

  const RESULTS = { pause: 'Paused', drain: 'Draining', resume: 'Resumed' };

  const ns = route.ns;
  const workers = new Live(() =>
    collect(rowCount(), async (query) => {
      const page = await call(api.GET('/v1/namespaces/{ns}/workers', { params: { path: { ns }, query } }));
      return { ...page, items: page.items.filter(({ queues }) => !queue || queues?.includes(queue)) };
    }),
  );
  let draining = $state('');

  async function send(name: string, action: keyof typeof RESULTS): Promise<string> {
    await call(api.POST(`/v1/namespaces/{ns}/workers/{name}/${action}`, { params: { path: { ns, name } } }));
    return `${RESULTS[action]} ${name}.`;
  }
</script>

<Card title="Workers" table>
  <Loaded data={workers}>
    {#snippet children(list)}
      {#if list.items.length}
        <table>
          <thead>
            <tr>
              <th>Worker</th><th>Health</th><th>Last heartbeat</th><th class="wide-only">Queues</th><th
                class="number wide-only"
              >
                Capacity
              </th><th class="wide-only">Version</th><td></td>
            </tr>
          </thead>
          <tbody>
            {#each list.items as { name, state, order, heard_at, queues, capacity, version } (name)}
              {const isHeld = $derived(order === 'pause' || order === 'drain')}
              <tr>
                <td class="strong"><Text value={name} clip={30} /></td>
                <td class="nowrap">
                  <Badge {state} />
                  {#if isHeld}<Badge state={order === 'pause' ? 'paused' : 'draining'} />{/if}
                </td>
                <td><Time at={heard_at} /></td>
                <td class="muted wide-only"><Text value={queues?.join(', ')} clip={32} /></td>
                <td class="number wide-only">{capacity ?? ''}</td>
                <td class="muted wide-only"><Text value={version} clip={16} /></td>
                <td class="number">
                  {#if session.may('operate')}
                    <button class="small" onclick={() => act(() => send(name, isHeld ? 'resume' : 'pause'))}>
                      {isHeld ? 'Resume' : 'Pause'}
                    </button>
                    {#if order !== 'drain'}<button class="small" onclick={() => (draining = name)}>Drain</button>{/if}
                  {/if}
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else}
        <Empty title="No workers">
          A worker appears when it first claims from {queue ? 'this' : 'a'} queue, with an SDK or over HTTP.
        </Empty>
      {/if}
      <More {list} />
    {/snippet}
  </Loaded>
</Card>

{#if draining}
  <Dialog
    title="Drain {draining}?"
    action="Drain"
    submit={() => send(draining, 'drain')}
    onclose={() => (draining = '')}
  >
    <p>The worker finishes the runs that it holds, and then stops.</p>
  </Dialog>
{/if}
