<!-- @component Workers with their states and actions. `headers` and `cells` add columns. -->
<script lang="ts">
  import type { Snippet } from 'svelte';

  import { api, call, type Schemas } from '../api/client';
  import { workerState } from '../format/workers';
  import { route } from '../state/route.svelte';
  import { session } from '../state/session.svelte';
  import Action from './Action.svelte';
  import Badge from './Badge.svelte';
  import Dialog from './Dialog.svelte';
  import Text from './Text.svelte';
  import Time from './Time.svelte';

  type Worker = Schemas['WorkerView'];
  type Props = { workers: Worker[]; headers: Snippet; cells: Snippet<[Worker]> };
  let { workers, headers, cells }: Props = $props();

  const RESULTS = { pause: 'Paused', drain: 'Draining', resume: 'Resumed' };

  const ns = route.ns;
  let draining = $state('');
  let forgetting = $state('');

  async function send(name: string, action: keyof typeof RESULTS): Promise<string> {
    await call(api.POST(`/v1/namespaces/{ns}/workers/{name}/${action}`, { params: { path: { ns, name } } }));
    return `${RESULTS[action]} ${name}.`;
  }

  async function forget(name: string): Promise<string> {
    await call(api.DELETE('/v1/namespaces/{ns}/workers/{name}', { params: { path: { ns, name } } }));
    return `Forgot ${name}.`;
  }
</script>

<table>
  <thead>
    <tr>
      <th>Name</th>
      <th>State</th>
      <th>Last seen</th>
      <th class="wide-only">Queues</th>
      {@render headers()}
      <td></td>
    </tr>
  </thead>
  <tbody>
    {#each workers as worker (worker.name)}
      {const { name, state, order, heard_at, queues, machine } = $derived(worker)}
      {const isHeld = $derived(order === 'pause' || order === 'drain')}
      <tr>
        <td class="strong"><Text value={name} clip={30} /></td>
        <td>
          <Badge state={workerState(worker)} />
          {#if isHeld}<Badge state={order === 'pause' ? 'paused' : 'draining'} />{/if}
          {#if machine?.duplicate}<Badge state="duplicate_name" tone="warning" />{/if}
        </td>
        <td><Time at={machine?.signed_off_at ?? heard_at} /></td>
        <td class="muted wide-only"><Text value={queues?.join(', ')} clip={24} /></td>
        {@render cells(worker)}
        <td class="number">
          {#if session.may('operate')}
            <Action class="small" write={() => send(name, isHeld ? 'resume' : 'pause')}>
              {isHeld ? 'Resume' : 'Pause'}
            </Action>
            {#if order !== 'drain'}<button class="small" onclick={() => (draining = name)}>Drain</button>{/if}
            {#if state === 'lost'}<button class="small" onclick={() => (forgetting = name)}>Forget</button>{/if}
          {/if}
        </td>
      </tr>
    {/each}
  </tbody>
</table>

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
{#if forgetting}
  <Dialog
    title="Forget {forgetting}?"
    action="Forget"
    danger
    submit={() => forget(forgetting)}
    onclose={() => (forgetting = '')}
  >
    <p>
      It is no longer reported as lost, and new broadcasts neither name it nor wait for it. Its tasks and runs stay. If
      it returns, it takes runs again, even if it was paused or drained.
    </p>
  </Dialog>
{/if}
