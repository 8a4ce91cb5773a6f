<script lang="ts">
  import { api, call, collect, type RunPath, type Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Code from '../../components/Code.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { parseField } from '../../format/json';
  import { count } from '../../format/text';
  import { explanation } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Log, { hasLog } from '../run/Log.svelte';
  import Retry from '../run/Retry.svelte';
  import { stateOf, toneOfStep, type Step } from './steps';

  let { path, run, step }: { path: RunPath; run: Schemas['RunView']; step: Step } = $props();

  const SHOWN_NEEDS = 12;

  const { name, id, hasItems } = $derived({ name: step.step, id: step.run, hasItems: !!step.items });
  const runPath = $derived(id ? { ns: path.ns, id } : undefined);
  const own = new Live(
    async () => runPath && call(api.GET('/v1/namespaces/{ns}/runs/{id}', { params: { path: runPath } })),
  );
  const items = new Live(async () =>
    hasItems
      ? collect(rowCount(), (page) =>
          call(api.GET('/v1/namespaces/{ns}/runs/{id}/steps', { params: { path, query: { step: name, ...page } } })),
        )
      : undefined,
  );
  let dialog = $state<'approve' | 'reject' | 'retry'>();
  let output = $state('{"ok": true}');
  let reason = $state('');
  const onclose = (): void => (dialog = undefined);

  async function signal(): Promise<string> {
    const [params, body] = [{ path: { ...path, step: name } }, { output: parseField(output, 'output') }];
    const result = await call(api.POST('/v1/namespaces/{ns}/runs/{id}/steps/{step}/signal', { params, body }));
    return `Sent the signal. The step ${result.step} ${result.state === 'failed' ? 'failed' : 'has it'}.`;
  }

  async function reject(): Promise<string> {
    const [params, body] = [{ path: { ...path, step: name } }, { reason }];
    await call(api.POST('/v1/namespaces/{ns}/runs/{id}/steps/{step}/reject', { params, body }));
    return `Rejected the step ${name}.`;
  }
</script>

<Card title="Step {name}">
  {#snippet actions()}
    <Badge state={stateOf(step)} tone={toneOfStep(step)} />
    {#if step.outcome_unknown}<Badge state="outcome_unknown" />{/if}
    {#if session.may('run') && step.awaits_signal}
      <button class="small danger" onclick={() => (dialog = 'reject')}>Reject</button>
      <button class="small primary" onclick={() => (dialog = 'approve')}>Approve</button>
    {:else if session.may('run') && run.finished_at && !run.retried_as && !step.finally && !run.workflow}
      <button class="small" onclick={() => (dialog = 'retry')}>Retry from this step</button>
    {/if}
  {/snippet}
  {#if step.why}<p class="notice" data-tone={toneOfStep(step)}><Text value={explanation(step.why)} /></p>{/if}
  <dl class="facts">
    <div>
      <dt>Started</dt>
      <dd><Time at={step.started_at} /></dd>
    </div>
    {#if step.finished_at}<div>
        <dt>Ended</dt>
        <dd><Time at={step.finished_at} /></dd>
      </div>{/if}
    {#if step.until}<div>
        <dt>Waits until</dt>
        <dd><Time at={step.until} /></dd>
      </div>{/if}
    {#if id}<div>
        <dt>Run</dt>
        <dd><a class="mono" href={route.to(['runs', id])}>{id}</a></dd>
      </div>{/if}
    {#if own.value?.attempt}<div>
        <dt>Attempts</dt>
        <dd>{own.value.attempt}</dd>
      </div>{/if}
    {#if step.rounds}<div>
        <dt>Rounds</dt>
        <dd>{count(step.rounds)}</dd>
      </div>{/if}
    {#if step.signalled_by}<div>
        <dt>Signal from</dt>
        <dd><Text value={step.signalled_by} /></dd>
      </div>{/if}
    {#if step.kept}<div>
        <dt>Result</dt>
        <dd>kept from the retried run</dd>
      </div>{/if}
    {#if step.undo}
      <div>
        <dt>Undo</dt>
        <dd>
          <a href={step.undo.run ? route.to(['runs', step.undo.run]) : undefined}><Badge state={step.undo.state} /></a>
        </dd>
      </div>
    {/if}
    {#if step.needs?.length}
      <div>
        <dt>Needs</dt>
        <dd class="row">
          {#each step.needs.slice(0, SHOWN_NEEDS) as need (need)}<a href={route.with({ step: need })}>
              <Text value={need} />
            </a>{/each}
          {#if step.needs.length > SHOWN_NEEDS}<span class="muted">+{count(step.needs.length - SHOWN_NEEDS)}</span>{/if}
        </dd>
      </div>
    {/if}
  </dl>
  {#if items.value}
    <div class="row" role="group" aria-label="Items">
      {#each items.value.items as item (item.item)}
        <a
          class="legend"
          data-tone={toneOfStep(item)}
          title={item.why ?? item.state}
          href={item.run ? route.to(['runs', item.run]) : undefined}
        >
          Item {item.item} <span class="visually-hidden">{item.state}</span>
        </a>
      {/each}
    </div>
    <More list={items.value} />
  {/if}
  <div class="columns">
    {#each [['Step input', own.value?.payload], ['Step output', step.output]] as const as [label, json] (label)}
      {#if json !== undefined && json !== null}<div class="stack tight">
          <h3>{label}</h3>
          <Code {label} {json} />
        </div>{/if}
    {/each}
  </div>
</Card>
{#if runPath && own.value && hasLog(own.value)}<Log path={runPath} attempt={own.value.attempt} />{/if}

{#if dialog === 'retry'}
  <Retry {path} {run} step={name} {onclose} />
{:else if dialog === 'reject'}
  <Dialog title="Reject {name}" action="Reject" danger submit={reject} {onclose}>
    <label class="field"><span>Reason (optional)</span><input bind:value={reason} /></label>
    <p class="muted">The step fails, and its error includes the reason.</p>
  </Dialog>
{:else if dialog === 'approve'}
  <Dialog title="Approve {name}" action="Approve" submit={signal} {onclose}>
    <label class="field">
      <span>Output</span><textarea rows="4" spellcheck="false" bind:value={output}></textarea>
    </label>
    <p class="muted">
      The step gets this JSON as its output. It fails only if its <code>fail_unless</code> is false for it.
    </p>
  </Dialog>
{/if}
