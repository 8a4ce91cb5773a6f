<script lang="ts">
  import { RotateCw } from 'lucide';

  import { api, call, type RunPath, type Schemas } from '../../api/client';
  import Action from '../../components/Action.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import Icon from '../../components/Icon.svelte';
  import { isLive } from '../../format/states';
  import { existingTime, inputZone, toInput } from '../../format/time';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import type { Answer } from '../../state/writes.svelte';
  import Retry from './Retry.svelte';

  /** `newest` is the last of the run's retries that has been read. */
  type Props = { path: RunPath; run: Schemas['RunView']; newest?: Schemas['RunView'] };
  let { path, run, newest }: Props = $props();

  let dialog = $state<'cancel' | 'priority' | 'reschedule' | 'retry' | 'undo'>();
  let priority = $state(0);
  let dueAt = $state('');
  const mayRetry = $derived(
    session.may('run') && run.task && !run.erased && !run.workflow && !run.part && !run.called_by,
  );
  const onclose = (): void => (dialog = undefined);

  async function send(action: 'retry-now' | 'pause' | 'resume', done: string): Promise<Answer> {
    const { warnings } = await call(api.POST(`/v1/namespaces/{ns}/runs/{id}/${action}`, { params: { path } }));
    return { done, warnings };
  }

  function togglePause(): Promise<Answer> {
    return run.paused ? send('resume', `Resumed run ${run.id}.`) : send('pause', `Paused run ${run.id}.`);
  }

  async function cancel(): Promise<Answer> {
    const { id, state, warnings } = await call(api.POST('/v1/namespaces/{ns}/runs/{id}/cancel', { params: { path } }));
    return { done: state === 'cancelled' ? `Cancelled run ${id}.` : `Run ${id} was told to stop.`, warnings };
  }

  function openPriority(): void {
    priority = run.priority ?? 0;
    dialog = 'priority';
  }

  async function prioritize(): Promise<Answer> {
    const body = { priority };
    const { id, warnings } = await call(api.POST('/v1/namespaces/{ns}/runs/{id}/priority', { params: { path }, body }));
    return { done: `Set the priority of run ${id} to ${body.priority}.`, warnings };
  }

  function openReschedule(): void {
    dueAt = toInput(Date.parse(run.due_at));
    dialog = 'reschedule';
  }

  async function reschedule(): Promise<Answer> {
    // When clocks go back, a local time stands for two instants.
    const at = existingTime(dueAt);
    const body = { at: toInput(Date.parse(at)) === toInput(Date.parse(run.due_at)) ? run.due_at : at };
    const { id, delayed, warnings } = await call(
      api.POST('/v1/namespaces/{ns}/runs/{id}/reschedule', { params: { path }, body }),
    );
    return { done: delayed ? `Rescheduled run ${id}.` : `Run ${id} is due now.`, warnings };
  }
</script>

{#if session.may('run') && isLive(run.state)}
  {#if run.steps}
    <Action write={togglePause}>{run.paused ? 'Resume' : 'Pause'}</Action>
  {:else if run.state !== 'running' && (run.queue || typeof run.priority === 'number')}
    <button onclick={openPriority}>Change priority</button>
  {/if}
  {#if run.delayed}
    <button onclick={openReschedule}>Reschedule</button>
  {/if}
  {#if run.state === 'retrying'}
    <Action write={() => send('retry-now', `Ended the backoff of run ${run.id}.`)}>Retry now</Action>
  {/if}
  <button class="danger" onclick={() => (dialog = 'cancel')}>Cancel run</button>
{:else if run.retried_as}
  {#if newest}
    <a class="button" href={route.to(['runs', newest.id])}>Open {newest.retried_as ? 'a later' : 'newest'} retry</a>
  {/if}
  <!-- A workflow or a function continues only from the newest run of its chain. -->
  {#if mayRetry && !run.steps && !run.durable}<button onclick={() => (dialog = 'retry')}>Retry again</button>{/if}
{:else if mayRetry}
  {#if run.failed_undos || run.undo_owed}<button onclick={() => (dialog = 'undo')}>Retry undos</button>{/if}
  <button class={{ primary: run.state !== 'succeeded' }} onclick={() => (dialog = 'retry')}>
    <Icon icon={RotateCw} />Retry
  </button>
{/if}

{#if dialog === 'cancel'}
  <Dialog title="Cancel run {run.id}?" action="Cancel run" danger submit={cancel} {onclose}>
    <p>
      {run.steps
        ? 'Running steps are stopped, and finished steps are undone if they have an undo.'
        : run.durable
          ? 'The function starts no further step, and its open calls are cancelled. Nothing is undone.'
          : run.delayed
            ? 'The job will not start.'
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
{:else if dialog}
  <Retry {path} {run} isForUndos={dialog === 'undo'} {onclose} />
{/if}
