<!-- @component Starts a new run in place of a finished one. With `step`, a workflow runs again from that step. -->
<script lang="ts">
  import { untrack } from 'svelte';

  import { api, call, idempotencyKey, type RunPath, type Schemas } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import { formatField, parseField } from '../../format/json';
  import { route } from '../../state/route.svelte';

  let { path, run, step, onclose }: { path: RunPath; run: Schemas['RunView']; step?: string; onclose: () => void } =
    $props();

  const header = idempotencyKey();
  const original = untrack(() => formatField(run.payload));
  const canKeep = untrack(() => !!run.steps && (!!step || run.state !== 'succeeded'));
  let text = $state(original);
  let keepsResults = $state(canKeep);
  let usesLatest = $state(false);

  async function submit(): Promise<string> {
    // Without `force`, a workflow that did not succeed would keep its results.
    const body: Schemas['RetryRequest'] = keepsResults
      ? { from: step ? [step] : 'failed', version: usesLatest ? 'latest' : 'same' }
      : { payload: text === original ? undefined : parseField(text, 'payload'), force: canKeep || undefined };
    const started = await call(api.POST('/v1/namespaces/{ns}/runs/{id}/retry', { params: { path, header }, body }));
    route.go(route.to(['runs', started.run]));
    return started.deduplicated
      ? `No run started: ${started.run} has the same dedup key.`
      : `Started run ${started.run}.`;
  }
</script>

<Dialog title={step ? `Retry from ${step}` : `Retry run ${run.id}`} action="Retry" {submit} {onclose}>
  {#if step}
    <p>
      A new run repeats this step, the steps that failed, and all that depend on them. The others keep their results.
    </p>
  {:else if canKeep}
    <label class="check">
      <input type="checkbox" bind:checked={keepsResults} />Keep the results of the steps that succeeded
    </label>
  {/if}
  {#if keepsResults}
    <label class="check">
      <input type="checkbox" bind:checked={usesLatest} />Use the latest version of the workflow
    </label>
  {:else}
    {#if canKeep}<p class="notice" data-tone="warning">Every step runs again, also those that had their effect.</p>{/if}
    <label class="field"><span>Payload</span><textarea rows="9" spellcheck="false" bind:value={text}></textarea></label>
  {/if}
</Dialog>
