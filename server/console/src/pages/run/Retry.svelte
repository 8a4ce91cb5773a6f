<!-- @component Starts a new run in place of a finished one. With `step`, a workflow runs again from that step. -->
<script lang="ts">
  import { untrack } from 'svelte';

  import { api, call, idempotencyKey, type ApiError, type RunPath, type Schemas } from '../../api/client';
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

  /** The retry in spite of which the user wants another. It does not cover one that someone starts later. */
  let confirmed = $state<string | null>();
  const needsConfirmation = $derived(!!run.retried_as && confirmed !== run.retried_as);

  function send(body: Schemas['RetryRequest']): Promise<Schemas['Triggered']> {
    return call(api.POST('/v1/namespaces/{ns}/runs/{id}/retry', { params: { path, header }, body }));
  }

  async function submit(): Promise<string> {
    // With `force`, the node would not notice that someone else has been faster.
    const { retried_as } = await call(api.GET('/v1/namespaces/{ns}/runs/{id}', { params: { path } }));
    if (retried_as && retried_as !== confirmed) throw new Error(`The run has just been retried as ${retried_as}.`);
    // Without `force`, a workflow that did not succeed would keep its results.
    const body: Schemas['RetryRequest'] = keepsResults
      ? { from: step ? [step] : 'failed', version: usesLatest ? 'latest' : 'same' }
      : { payload: text === original ? undefined : parseField(text, 'payload'), force: canKeep || undefined };
    const started = await send(body).catch((error: ApiError) => {
      // A retry without `force` takes the place of an earlier one that failed, so it is tried first.
      if (error.code === 'already_retried' && confirmed) return send({ ...body, force: true });
      throw error;
    });
    route.go(route.to(['runs', started.run]));
    return started.deduplicated
      ? `No run started: ${started.run} has the same dedup key.`
      : `Started run ${started.run}.`;
  }
</script>

<Dialog
  title={step ? `Retry from ${step}` : `Retry run ${run.id}`}
  action="Retry"
  disabled={needsConfirmation}
  {submit}
  {onclose}
>
  {#if run.retried_as}
    <p class="notice" data-tone="warning">
      This run has already been retried as <a href={route.to(['runs', run.retried_as])}>{run.retried_as}</a>.
      {run.steps ? 'Continue from the newest retry.' : 'Another retry may do the same work twice.'}
    </p>
    {#if !run.steps}
      <label class="check">
        <input
          type="checkbox"
          checked={!needsConfirmation}
          onchange={(event) => (confirmed = event.currentTarget.checked ? run.retried_as : undefined)}
        />Run it again all the same
      </label>
    {/if}
  {:else if run.state === 'succeeded' && !step}
    <p class="notice" data-tone="warning">This run has succeeded. A retry does its work again.</p>
  {/if}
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
