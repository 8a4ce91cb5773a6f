<!--
  @component Starts a new run in place of a finished one. It shows the node's plan, and sends the request that was
  planned. With `step`, a workflow runs again from that step.
-->
<script lang="ts">
  import { untrack } from 'svelte';
  import { SvelteMap } from 'svelte/reactivity';

  import { api, call, type IdempotencyKey, type RunPath, type Schemas } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import Prose from '../../components/Prose.svelte';
  import { formatField, toJson } from '../../format/json';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import type { Answer } from '../../state/writes.svelte';
  import { changedPayload, payloadError } from './payload';
  import PayloadField from './PayloadField.svelte';
  import { CONTROLS, readPlan, withControlNames } from './plan';
  import Plan from './Plan.svelte';
  import { afterTyping } from './typing';

  type Props = { path: RunPath; run: Schemas['RunView']; step?: string; isForUndos?: boolean; onclose: () => void };
  let { path, run, step, isForUndos = false, onclose }: Props = $props();

  // The plan must not depend on `run`, which every poll replaces.
  const original = untrack(() => run.payload);
  const isWorkflow = untrack(() => !!run.steps);
  const isFunction = untrack(() => !!run.durable);
  const hasSteps = isWorkflow || isFunction;
  // A workflow may succeed with an optional step in doubt. Its retry then resends only what failed.
  const hasWorkLeft = untrack(() => run.state !== 'succeeded' || (isWorkflow && !!run.in_doubt));
  const canKeep = untrack(() => hasSteps && !run.settled_as_made && (!!step || hasWorkLeft));
  let text = $state(formatField(original));
  let keepsResults = $state(canKeep);
  let usesLatest = $state(false);
  let onlyUndoes = $state(untrack(() => isForUndos));
  let repeatsParts = $state(false);
  let resends = $state(false);
  const choices = new SvelteMap<string, string>(untrack(() => (step ? [[step, 'from']] : [])));
  const hasFailedParts = $derived(!!run.parts && run.parts.succeeded < run.parts.total);
  const textError = $derived(onlyUndoes ? undefined : payloadError(text, original));
  const resendControl = $derived.by(() => {
    if (run.settled_as_made) return 'Repeat the work, although it was settled as made';
    if (isFunction) return 'Repeat every step, although the run has succeeded';
    return onlyUndoes
      ? 'Resend work in doubt, and then undo it'
      : 'Resend work in doubt even if its delivery is at most once';
  });

  /** The retry in spite of which the user wants another. It does not cover one that someone starts later. */
  let confirmed = $state<string | null>();
  const needsConfirmation = $derived(!!run.retried_as && confirmed !== run.retried_as);

  function request(): Schemas['RetryRequest'] {
    const version = usesLatest ? 'latest' : 'same';
    const resend = resends || undefined;
    if (onlyUndoes) return { from: 'undo', version, resend };
    const payload = changedPayload(text, original);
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

  const planned = new Live(async (signal) => {
    if (textError || needsConfirmation) return undefined;
    const body = request();
    const mayForce = !!confirmed;
    await afterTyping();
    return readPlan(path, body, { mayForce, signal });
  }, 15_000);
  const isReady = $derived(!planned.loading && !!planned.value && !planned.value.plan.refusal);

  async function submit(header: IdempotencyKey): Promise<Answer> {
    const shown = planned.value;
    const params = { path, header };
    const page = route.path;
    const control = resendControl;
    // With `force`, the node would not notice that someone else has been faster.
    const { retried_as } = await call(api.GET('/v1/namespaces/{ns}/runs/{id}', { params: { path: params.path } }));
    if (retried_as && retried_as !== confirmed) throw new Error(`The run has just been retried as ${retried_as}.`);
    if (!shown || toJson(await readPlan(params.path, shown.body)) !== toJson(shown)) {
      throw new Error('The plan has changed. Read it again before you retry.');
    }
    const started = await call(api.POST('/v1/namespaces/{ns}/runs/{id}/retry', { params, body: shown.body }));
    if (started.deduplicated) throw new Error(`No run started: ${started.run} has the same dedup key.`);
    if (route.path === page) route.go(route.to(['runs', started.run]));
    return {
      done: started.repeated ? `Run ${started.run} had already started.` : `Started run ${started.run}.`,
      warnings: started.warnings?.map(({ message }) => ({ message: withControlNames(message, control) })),
    };
  }
</script>

<Dialog
  title={isForUndos ? `Retry the undos of run ${run.id}?` : step ? `Retry from ${step}` : `Retry run ${run.id}`}
  action={isForUndos ? 'Retry undos' : 'Retry'}
  disabled={!isReady}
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
  {:else if run.state === 'succeeded' && !canKeep && !step && !hasFailedParts && !isForUndos}
    <p class="notice" data-tone="warning">This run has succeeded. A retry does its work again.</p>
  {/if}
  {#if isForUndos}
    <p>A new run tries the undos that failed or never ran.</p>
  {:else if run.steps && !step && run.state !== 'succeeded' && (run.undo_owed || run.in_doubt || onlyUndoes)}
    <label class="check"><input type="checkbox" bind:checked={onlyUndoes} />{CONTROLS.undo}</label>
  {/if}
  {#if step}
    <p>A new run repeats this step, the steps that failed, and all that depend on them.</p>
  {:else if canKeep && !onlyUndoes}
    <label class="check">
      <input type="checkbox" bind:checked={keepsResults} />Keep the results of the steps that succeeded
    </label>
  {:else if hasFailedParts}
    <label class="check">
      <input type="checkbox" bind:checked={() => !repeatsParts, (only) => (repeatsParts = !only)} />{CONTROLS.parts}
    </label>
  {/if}
  {#if isWorkflow && (keepsResults || onlyUndoes)}
    <label class="check">
      <input type="checkbox" bind:checked={usesLatest} />{CONTROLS.latest}
    </label>
  {:else if isWorkflow && canKeep}
    <p class="notice" data-tone="warning">Every step runs again, also those that had their effect.</p>
  {:else if run.parts && (repeatsParts || !hasFailedParts)}
    <p class="notice" data-tone="warning">Every part runs again, also those that succeeded.</p>
  {/if}
  {#if (run.in_doubt && !(isFunction && hasWorkLeft)) || run.settled_as_made || resends}
    <label class="check">
      <input type="checkbox" bind:checked={resends} />
      {resendControl}
    </label>
  {/if}
  {#if !onlyUndoes}<PayloadField bind:text error={textError} rows={hasSteps ? 4 : 9} />{/if}
  <Plan
    plan={planned.value?.plan}
    {choices}
    canChoose={isWorkflow && keepsResults && !onlyUndoes}
    reword={(advice) => withControlNames(advice, resendControl)}
  />
  {#if planned.error}
    <p class="notice" data-tone="bad">
      There is no plan: <Prose value={withControlNames(planned.error.message, resendControl)} />
    </p>
  {/if}
</Dialog>
