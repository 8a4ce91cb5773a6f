<script lang="ts">
  import { api, call, collect, type RunPath, type Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Code from '../../components/Code.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import Prose from '../../components/Prose.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { progressOf } from '../../format/runs';
  import { count } from '../../format/text';
  import { explanation } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Answer, { type Verb } from '../approvals/Answer.svelte';
  import Asked from '../approvals/Asked.svelte';
  import { readApprovals } from '../approvals/list';
  import Log, { hasLog } from '../run/Log.svelte';
  import Retry from '../run/Retry.svelte';
  import { stateOf, toneOfStep, type Step } from './steps';

  let { path, run, step }: { path: RunPath; run: Schemas['RunView']; step: Step } = $props();

  const SHOWN_NEEDS = 12;
  const SEARCHED_APPROVALS = 1000;

  const name = $derived(step.step);
  const id = $derived(step.run);
  const hasItems = $derived(!!step.items);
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
  // Only the list of approvals has the stale inputs, an earlier rejection, and the failure of a parent.
  const mayWarn = $derived(!!step.awaits_signal && !!(run.retry_of || run.workflow || run.ending));
  const task = $derived(run.task ?? undefined);
  const approvals = new Live(async () => (mayWarn ? readApprovals(path.ns, SEARCHED_APPROVALS, task) : undefined));
  const approval = $derived(approvals.value?.items.find((it) => it.run === path.id && it.step === name));
  const question = $derived({
    ...step,
    run: run.id,
    failure: approval?.failure,
    stale: approval?.stale,
    rejected_before: approval?.rejected_before,
  });
  const mayRetryFrom = $derived(
    !run.durable && !run.erased && !run.retried_as && !step.finally && !run.workflow && !run.called_by,
  );
  let dialog = $state<Verb | 'retry'>();
  const onclose = (): void => (dialog = undefined);
</script>

<Card title="Step {name}">
  {#snippet actions()}
    <Badge state={stateOf(step)} tone={toneOfStep(step)} />
    {#if step.stale}<Badge state="stale" tone="warning" />{/if}
    {#if step.outcome_unknown && !step.kind}<Badge state="in_doubt" tone="warning" />{/if}
    {#if session.may('run') && step.awaits_signal}
      <button class="small danger" onclick={() => (dialog = 'Reject')}>Reject</button>
      <button class="small primary" onclick={() => (dialog = 'Approve')}>Approve</button>
    {:else if session.may('run') && run.finished_at && mayRetryFrom}
      <button class="small" onclick={() => (dialog = 'retry')}>Retry from this step</button>
    {/if}
  {/snippet}
  {#if step.why}<p class="notice" data-tone={toneOfStep(step)}><Prose value={explanation(step.why)} /></p>{/if}
  <Asked {question} />
  <dl class="facts">
    {#if step.kind}<div>
        <dt>Kind</dt>
        <dd>{step.kind}</dd>
      </div>{/if}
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
    {#if own.value && progressOf(own.value)}<div>
        <dt>Progress</dt>
        <dd>{progressOf(own.value)}</dd>
      </div>{/if}
    {#if step.rounds}<div>
        <dt>Rounds</dt>
        <dd>{count(step.rounds)}</dd>
      </div>{/if}
    {#if step.signalled_by}<div>
        <dt>Signal from</dt>
        <dd><Text value={step.signalled_by} /></dd>
      </div>{/if}
    {#if step.comment}<div>
        <dt>Comment</dt>
        <dd><Text value={step.comment} /></dd>
      </div>{/if}
    {#if step.kept}<div>
        <dt>Result</dt>
        <dd>kept from the retried run{step.stale ? ', and made from another input' : ''}</dd>
      </div>{/if}
    {#if step.handled}<div>
        <dt>Failure</dt>
        <dd>final, because the function has gone on</dd>
      </div>{/if}
    {#if step.key}<div class="whole">
        <dt>Key</dt>
        <dd class="mono"><Text value={step.key} /></dd>
      </div>{/if}
    {#if step.work_id}<div>
        <dt>Work id</dt>
        <dd class="mono">{step.work_id}</dd>
      </div>{/if}
    {#each [['Undone first', step.undone_first], ['Undo', step.undo]] as const as [label, undo] (label)}
      {#if undo}
        <div>
          <dt>{label}</dt>
          <dd><a href={undo.run ? route.to(['runs', undo.run]) : undefined}><Badge state={undo.state} /></a></dd>
        </div>
      {/if}
    {/each}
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
          title={item.why ?? stateOf(item)}
          href={item.run ? route.to(['runs', item.run]) : undefined}
        >
          Item {item.item} <span class="visually-hidden">{stateOf(item).replace('_', ' ')}</span>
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
<!-- A function has its own log on this page. -->
{#if !run.durable && runPath && own.value && hasLog(own.value)}<Log path={runPath} attempt={own.value.attempt} />{/if}

{#if dialog === 'retry'}
  <Retry {path} {run} step={name} {onclose} />
{:else if dialog}
  <Answer question={{ data: run.payload, ...question }} verb={dialog} {onclose} />
{/if}
