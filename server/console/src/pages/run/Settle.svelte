<!-- @component Records whether a plain run, a step, an item or an undo had its effect. -->
<script lang="ts" module>
  import type { Schemas } from '../../api/client';

  /** A plain run has no step. */
  export type Work = Omit<Schemas['UnsettledWork'], 'step'> & { step?: string };

  export function nameOf({ run, step, item, undo }: Work): string {
    if (!step) return `run ${run}`;
    return `${undo ? 'the undo of ' : ''}${typeof item === 'number' ? `item ${item} of ` : ''}step ${step}`;
  }
</script>

<script lang="ts">
  import { api, call } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import { parseField } from '../../format/json';
  import { route } from '../../state/route.svelte';
  import type { Answer } from '../../state/writes.svelte';

  let { work, isFanOut, onclose }: { work: Work; isFanOut: boolean; onclose: () => void } = $props();

  let made = $state<boolean>();
  let text = $state('');
  const seenId = $derived(work.webhook_id ?? work.work_id);
  const hasOutput = $derived(made && !work.undo && !isFanOut);

  async function submit(): Promise<Answer> {
    const { run: id, step, item, undo, work_id } = work;
    const output = hasOutput ? parseField(text, 'output') : undefined;
    const body = { made: !!made, output, step, item, undo, work_id };
    const params = { path: { ns: route.ns, id } };
    const done = `Settled ${nameOf(work)} as ${made ? 'made' : 'not made'}.`;
    const { warnings } = await call(api.POST('/v1/namespaces/{ns}/runs/{id}/settle', { params, body }));
    return { done, warnings };
  }
</script>

<Dialog title="Settle {nameOf(work)}" action="Settle" disabled={made === undefined} {submit} {onclose}>
  <p>
    Check at the receiver what happened{#if seenId}&nbsp;to <code>{seenId}</code>{/if}. Retries rely on your answer.
    {#if isFanOut}It applies to every part that is in doubt.{/if}
  </p>
  <label class="check"><input type="radio" name="made" value={true} bind:group={made} />Made: it had its effect</label>
  <label class="check">
    <input type="radio" name="made" value={false} bind:group={made} />Not made: it had no effect
  </label>
  {#if hasOutput}
    <label class="field">
      <span>Output (optional)</span><textarea rows="3" spellcheck="false" bind:value={text}></textarea>
    </label>
  {/if}
</Dialog>
