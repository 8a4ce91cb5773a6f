<script lang="ts">
  import { RotateCw } from 'lucide';

  import { api, call, idempotencyKey, type RunPath, type Schemas } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import Icon from '../../components/Icon.svelte';
  import { isLive } from '../../format/states';
  import { fromInput, inputZone, toInput } from '../../format/time';
  import { act } from '../../state/messages.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Retry from './Retry.svelte';

  let { path, run }: { path: RunPath; run: Schemas['RunView'] } = $props();

  let dialog = $state<'cancel' | 'priority' | 'reschedule' | 'retry' | 'undo'>();
  let priority = $state(0);
  let dueAt = $state('');
  const header = idempotencyKey();
  const mayRetry = $derived(session.may('run') && run.task && !run.workflow && !run.part && !run.called_by);
  const onclose = (): void => (dialog = undefined);

  async function send(action: 'cancel' | 'retry-now' | 'pause' | 'resume', result: string): Promise<string> {
    await call(api.POST(`/v1/namespaces/{ns}/runs/{id}/${action}`, { params: { path } }));
    return result;
  }

  async function prioritize(): Promise<string> {
    await call(api.POST('/v1/namespaces/{ns}/runs/{id}/priority', { params: { path }, body: { priority } }));
    return `Set the priority to ${priority}.`;
  }

  async function reschedule(): Promise<string> {
    // When clocks go back, a local time stands for two instants.
    const at = toInput(Date.parse(fromInput(dueAt)));
    if (!at.startsWith(dueAt)) throw new Error('The clocks skip this time. Choose another.');
    const body = { at: at === toInput(Date.parse(run.due_at)) ? run.due_at : fromInput(dueAt) };
    await call(api.POST('/v1/namespaces/{ns}/runs/{id}/reschedule', { params: { path }, body }));
    return 'Rescheduled the job.';
  }

  async function retryUndos(): Promise<string> {
    const params = { path, header };
    const started = await call(api.POST('/v1/namespaces/{ns}/runs/{id}/retry', { params, body: { from: 'undo' } }));
    route.go(route.to(['runs', started.run]));
    return `Started run ${started.run}.`;
  }

  async function openNewest(): Promise<string> {
    let newest = run;
    while (newest.retried_as) {
      const params = { path: { ...path, id: newest.retried_as } };
      newest = await call(api.GET('/v1/namespaces/{ns}/runs/{id}', { params }));
    }
    route.go(route.to(['runs', newest.id]));
    return `The newest retry is run ${newest.id}.`;
  }
</script>

{#if session.may('run') && isLive(run.state)}
  {#if run.steps}
    <button
      onclick={() => act(() => (run.paused ? send('resume', 'Resumed the run.') : send('pause', 'Paused the run.')))}
    >
      {run.paused ? 'Resume' : 'Pause'}
    </button>
  {:else if run.state !== 'running' && (run.queue || typeof run.priority === 'number')}
    <button onclick={() => ([dialog, priority] = ['priority', run.priority ?? 0])}>Change priority</button>
  {/if}
  {#if run.delayed}
    <button onclick={() => ([dialog, dueAt] = ['reschedule', toInput(Date.parse(run.due_at))])}>Reschedule</button>
  {/if}
  {#if run.state === 'retrying'}
    <button onclick={() => act(() => send('retry-now', 'The next attempt starts now.'))}>Retry now</button>
  {/if}
  <button class="danger" onclick={() => (dialog = 'cancel')}>Cancel run</button>
{:else if run.retried_as}
  <button onclick={() => act(openNewest)}>Open newest retry</button>
  <!-- A workflow or a function continues only from the newest run of its chain. -->
  {#if mayRetry && !run.steps && !run.durable}<button onclick={() => (dialog = 'retry')}>Retry again</button>{/if}
{:else if mayRetry}
  {#if run.failed_undos || run.undo_owed}<button onclick={() => (dialog = 'undo')}>Retry undos</button>{/if}
  <button class={{ primary: run.state !== 'succeeded' }} onclick={() => (dialog = 'retry')}>
    <Icon icon={RotateCw} />Retry
  </button>
{/if}

{#if dialog === 'cancel'}
  <Dialog
    title="Cancel run {run.id}?"
    action="Cancel run"
    danger
    submit={() => send('cancel', 'Cancelled the run.')}
    {onclose}
  >
    <p>
      {run.steps
        ? 'Running steps are stopped, and finished steps are undone if they have an undo.'
        : run.durable
          ? 'The function starts no further step, and its open calls are cancelled. Nothing is undone.'
          : 'An attempt that has started is told to stop, and its result is ignored.'}
    </p>
  </Dialog>
{:else if dialog === 'priority'}
  <Dialog title="Change priority" action="Change" submit={prioritize} {onclose}>
    <label class="field">
      <span>Priority</span><input type="number" min="-100" max="100" required bind:value={priority} />
    </label>
    <p class="muted">From -100 to 100. Higher priorities start first.</p>
  </Dialog>
{:else if dialog === 'reschedule'}
  <Dialog title="Reschedule run {run.id}" action="Reschedule" submit={reschedule} {onclose}>
    <label class="field">
      <span>Due ({inputZone()})</span>
      <input type="datetime-local" step="1" max="9999-12-30T00:00" required bind:value={dueAt} />
    </label>
    <p class="muted">A time that has passed starts the job now.</p>
  </Dialog>
{:else if dialog === 'undo'}
  <Dialog title="Retry the undos of run {run.id}?" action="Retry undos" submit={retryUndos} {onclose}>
    <p>A new run tries the undos that failed or never ran. It repeats no step.</p>
  </Dialog>
{:else if dialog === 'retry'}
  <Retry {path} {run} {onclose} />
{/if}
