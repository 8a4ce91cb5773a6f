<script lang="ts">
  import { untrack } from 'svelte';

  import { api, call, nodeTime, type IdempotencyKey, type NamePath, type Schemas } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import { formatField, parseField } from '../../format/json';
  import { parseLabels } from '../../format/labels';
  import { absoluteTime, existingTime, inputZone } from '../../format/time';
  import { route } from '../../state/route.svelte';
  import type { Answer } from '../../state/writes.svelte';
  import { triggerWarnings } from '../tasks/actions';
  import Warnings from './Warnings.svelte';

  let { path, task, onclose }: { path: NamePath; task: Schemas['TaskView']; onclose: () => void } = $props();

  let payload = $state(untrack(() => formatField(task.payload)));
  let start = $state<'now' | 'delay' | 'at'>('now');
  let delay = $state('');
  let at = $state('');
  let labels = $state('');
  let priority = $state<number | null>(null);

  function request(): Schemas['TriggerRequest'] {
    const body = {
      payload: parseField(payload, 'payload'),
      delay: start === 'delay' ? delay.trim() : undefined,
      at: start === 'at' ? existingTime(at) : undefined,
      labels: parseLabels(labels),
      priority: priority ?? undefined,
    };
    // The node would take the task's payload for a missing one, and start at once for a time that has passed.
    if (!formatField(body.payload) && formatField(task.payload)) {
      throw new Error("Without a payload, the run would get the task's. Enter one, such as {}.");
    }
    if (body.at && Date.parse(body.at) < nodeTime())
      throw new Error('That time has passed. Choose a later one, or Now.');
    return body;
  }

  function describe({ run, repeated, due_at }: Schemas['Triggered']): string {
    if (repeated) return `The first try had already created run ${run}. No second run started.`;
    return due_at ? `Run ${run} is due at ${absoluteTime(Date.parse(due_at))}.` : `Started run ${run}.`;
  }

  async function submit(header: IdempotencyKey): Promise<Answer> {
    const page = route.path;
    const triggered = await call(
      api.POST('/v1/namespaces/{ns}/tasks/{name}/trigger', { params: { path, header }, body: request() }),
    );
    if (triggered.deduplicated) throw new Error(`No run started: ${triggered.run} has the same dedup key.`);
    if (route.path === page) route.go(route.to(['runs', triggered.run]));
    return { done: describe(triggered), warnings: triggered.warnings };
  }
</script>

<Dialog title="Trigger {path.name}" action="Trigger" {submit} {onclose}>
  <Warnings warnings={triggerWarnings(task)} />
  <label class="field">
    <span>Payload</span>
    <textarea rows="7" spellcheck="false" autocapitalize="off" bind:value={payload}></textarea>
  </label>
  <p class="muted">JSON. A change applies to this run only.</p>
  <div class="row">
    <label class="field grow">
      <span>Start</span>
      <select bind:value={start}>
        <option value="now">Now</option>
        <option value="delay">After a delay</option>
        <option value="at">At a time</option>
      </select>
    </label>
    {#if start === 'delay'}
      <label class="field grow">
        <span>Delay</span><input required placeholder="1h30m" autocapitalize="off" bind:value={delay} />
      </label>
    {:else if start === 'at'}
      <label class="field grow">
        <span>At ({inputZone()})</span>
        <input required type="datetime-local" step="1" max="9999-12-31T23:59:59" bind:value={at} />
      </label>
    {/if}
  </div>
  <div class="row">
    <label class="field grow">
      <span>Labels</span>
      <input placeholder="order=17, shop=berlin" spellcheck="false" autocapitalize="off" bind:value={labels} />
    </label>
    <label class="field grow">
      <span>Priority</span><input type="number" placeholder={`${task.priority ?? 0}`} bind:value={priority} />
    </label>
  </div>
</Dialog>
