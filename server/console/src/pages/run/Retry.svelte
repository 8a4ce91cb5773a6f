<!-- @component Starts a new run in place of a finished one. With `step`, a workflow runs again from that step. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { SvelteMap } from 'svelte/reactivity';

  import { api, call, idempotencyKey, type ApiError, type RunPath, type Schemas } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import Text from '../../components/Text.svelte';
  import { formatField, parseField } from '../../format/json';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import Plan from './Plan.svelte';

  let { path, run, step, onclose }: { path: RunPath; run: Schemas['RunView']; step?: string; onclose: () => void } =
    $props();

  /** The plan is read once the options have not changed for this long. */
  const TYPING_MS = 200;

  const header = idempotencyKey();
  const original = untrack(() => formatField(run.payload));
  // The plan must not depend on `run`, which every poll replaces.
  const isWorkflow = untrack(() => !!run.steps);
  const isFunction = untrack(() => !!run.durable);
  const hasSteps = isWorkflow || isFunction;
  // A workflow may succeed with an optional step in doubt. Its retry then resends only what failed.
  const hasWorkLeft = untrack(() => run.state !== 'succeeded' || (isWorkflow && !!run.in_doubt));
  const canKeep = untrack(() => hasSteps && !run.settled_as_made && (!!step || hasWorkLeft));
  let text = $state(original);
  let keepsResults = $state(canKeep);
  let usesLatest = $state(false);
  let onlyUndoes = $state(false);
  let repeatsParts = $state(false);
  let resends = $state(false);
  const choices = new SvelteMap<string, string>(untrack(() => (step ? [[step, 'from']] : [])));
  const hasFailedParts = $derived(!!run.parts && run.parts.succeeded < run.parts.total);

  /** The retry in spite of which the user wants another. It does not cover one that someone starts later. */
  let confirmed = $state<string | null>();
  const needsConfirmation = $derived(!!run.retried_as && confirmed !== run.retried_as);

  function request(): Schemas['RetryRequest'] {
    const version = usesLatest ? 'latest' : 'same';
    const resend = resends || undefined;
    if (onlyUndoes) return { from: 'undo', version, resend };
    const payload = text === original ? undefined : parseField(text, 'payload');
    if (isFunction) return { payload, force: (canKeep && !keepsResults) || resend };
    if (!isWorkflow) {
      return { payload, from: hasFailedParts && !repeatsParts ? 'failed' : undefined, force: repeatsParts || resend };
    }
    // Without `force`, a workflow that did not succeed would keep its results, and one in doubt would be refused.
    if (!keepsResults) return { payload, force: canKeep || undefined, resend };
    const chosen = (choice: string): string[] | undefined => {
      const names = [...choices.keys()].filter((name) => choices.get(name) === choice);
      return names.length ? names : undefined;
    };
    return { payload, from: chosen('from') ?? 'failed', keep: chosen('keep'), version, resend };
  }

  const plan = new Live(async (signal) => {
    const body = request();
    await new Promise((resolve) => setTimeout(resolve, TYPING_MS));
    return call(api.POST('/v1/namespaces/{ns}/runs/{id}/retry-plan', { params: { path }, body, signal })).catch(
      (error: ApiError) => {
        if (error.code !== 'already_retried') throw error;
        return undefined;
      },
    );
  }, 15_000);

  function send(body: Schemas['RetryRequest']): Promise<Schemas['Triggered']> {
    return call(api.POST('/v1/namespaces/{ns}/runs/{id}/retry', { params: { path, header }, body }));
  }

  async function submit(): Promise<string> {
    // With `force`, the node would not notice that someone else has been faster.
    const { retried_as } = await call(api.GET('/v1/namespaces/{ns}/runs/{id}', { params: { path } }));
    if (retried_as && retried_as !== confirmed) throw new Error(`The run has just been retried as ${retried_as}.`);
    const body = request();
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
  disabled={needsConfirmation || plan.loading || (!plan.error && !!plan.value?.refusal)}
  {submit}
  {onclose}
>
  {#if run.retried_as}
    <p class="notice" data-tone="warning">
      This run has already been retried as <a href={route.to(['runs', run.retried_as])}>{run.retried_as}</a>.
      {hasSteps ? 'Continue from the newest retry.' : 'Another retry may do the same work twice.'}
    </p>
    {#if !hasSteps}
      <label class="check">
        <input
          type="checkbox"
          checked={!needsConfirmation}
          onchange={(event) => (confirmed = event.currentTarget.checked ? run.retried_as : undefined)}
        />Run it again all the same
      </label>
    {/if}
  {:else if run.state === 'succeeded' && !canKeep && !step && !hasFailedParts}
    <p class="notice" data-tone="warning">This run has succeeded. A retry does its work again.</p>
  {/if}
  {#if run.steps && !step && run.state !== 'succeeded' && (run.undo_owed || run.in_doubt || onlyUndoes)}
    <label class="check"><input type="checkbox" bind:checked={onlyUndoes} />Only undo the run's work</label>
  {/if}
  {#if step}
    <p>A new run repeats this step, the steps that failed, and all that depend on them.</p>
  {:else if canKeep && !onlyUndoes}
    <label class="check">
      <input type="checkbox" bind:checked={keepsResults} />Keep the results of the steps that succeeded
    </label>
  {:else if hasFailedParts}
    <label class="check">
      <input type="checkbox" bind:checked={() => !repeatsParts, (only) => (repeatsParts = !only)} />Only the failed
      parts
    </label>
  {/if}
  {#if isWorkflow && (keepsResults || onlyUndoes)}
    <label class="check">
      <input type="checkbox" bind:checked={usesLatest} />Use the latest version of the workflow
    </label>
  {:else if isWorkflow && canKeep}
    <p class="notice" data-tone="warning">Every step runs again, also those that had their effect.</p>
  {:else if run.parts && (repeatsParts || !hasFailedParts)}
    <p class="notice" data-tone="warning">Every part runs again, also those that succeeded.</p>
  {/if}
  {#if (run.in_doubt && !(isFunction && hasWorkLeft)) || run.settled_as_made || resends}
    <label class="check">
      <input type="checkbox" bind:checked={resends} />
      {#if run.settled_as_made}Repeat the work, although it was settled as made
      {:else if isFunction}Repeat every step, although the run has succeeded
      {:else if onlyUndoes}Resend work in doubt, and then undo it
      {:else}Resend work in doubt even if its delivery is at most once{/if}
    </label>
  {/if}
  {#if !onlyUndoes}
    <label class="field">
      <span>Payload</span><textarea rows={hasSteps ? 4 : 9} spellcheck="false" bind:value={text}></textarea>
    </label>
  {/if}
  <Plan plan={plan.error ? undefined : plan.value} {choices} canChoose={isWorkflow && keepsResults && !onlyUndoes} />
  {#if plan.error}<p class="notice" data-tone="warning">There is no plan: <Text value={plan.error.message} /></p>{/if}
</Dialog>
