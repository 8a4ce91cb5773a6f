<script lang="ts">
  import { api, call } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Code from '../../components/Code.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import Prose from '../../components/Prose.svelte';
  import RunTable from '../../components/RunTable.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import WorkBadges from '../../components/WorkBadges.svelte';
  import { errorOf, isParked, stateOf } from '../../format/runs';
  import { isLive, toneOf } from '../../format/states';
  import { plural } from '../../format/text';
  import { explanation } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import Attributes from '../events/Attributes.svelte';
  import Workflow from '../workflow/Workflow.svelte';
  import Attempts from './Attempts.svelte';
  import { readRetries } from './chain';
  import LeftOut from './LeftOut.svelte';
  import Log, { hasLog } from './Log.svelte';
  import Parts from './Parts.svelte';
  import RunActions from './RunActions.svelte';
  import RunFacts from './RunFacts.svelte';
  import Unsettled from './Unsettled.svelte';

  let { name: id }: { name: string } = $props();

  const path = $derived({ ns: route.ns, id });
  const data = new Live(async () => {
    const run = await call(api.GET('/v1/namespaces/{ns}/runs/{id}', { params: { path } }));
    // The steps of a workflow explain themselves.
    const why =
      isLive(run.state) && (!run.steps || run.paused || run.ending || run.state !== 'running')
        ? await call(api.GET('/v1/namespaces/{ns}/runs/{id}/why', { params: { path } }))
        : undefined;
    return { run, why };
  }, 1500);
  const nextId = $derived(data.value?.run.retried_as);
  const earlierId = $derived(data.value?.run.retry_of);
  const retries = new Live(async () => (nextId || earlierId ? readRetries(path.ns, earlierId, nextId) : undefined));
  const newest = $derived(retries.value?.later.at(-1));
  const task = $derived(data.value?.run.workflow?.task ?? data.value?.run.task);
  const parents = $derived([
    { name: 'Runs', href: route.to(['runs']) },
    ...(task ? [{ name: task, href: route.to(['tasks', task]) }] : []),
  ]);
</script>

<PageHeader title="Run {id}" {parents}>
  {#if data.value}
    <Badge state={stateOf(data.value.run)} />
    {#if data.value.why?.why === 'breaker_open'}<Badge state="held_by_breaker" tone="warning" />{/if}
    <WorkBadges run={data.value.run} />
  {/if}
  {#snippet actions()}{#if data.value}<RunActions {path} run={data.value.run} {newest} />{/if}{/snippet}
</PageHeader>

<Loaded {data}>
  {#snippet children({ run, why })}
    {const error = $derived(errorOf(run))}
    {const { earlier, later } = $derived(retries.value ?? { earlier: [], later: [] })}
    {#if run.retried_as}
      <p class="notice row" data-tone={newest && !newest.retried_as ? toneOf(newest.state) : 'neutral'}>
        <span class="strong">Retried as <a href={route.to(['runs', run.retried_as])}>{run.retried_as}</a>.</span>
        {#if newest && !newest.retried_as}
          {const state = $derived(stateOf(newest).replace('_', ' '))}
          <span>
            {newest.id === run.retried_as ? 'That run' : `The newest retry, ${newest.id},`}
            {isLive(newest.state) ? 'is' : ['cancelled', 'missed'].includes(state) ? 'was' : 'has'}
            {state}.
          </span>
        {/if}
      </p>
    {/if}
    {#if why && why.why !== 'finished'}
      {const isOnCourse = $derived(why.why === 'running' || (isParked(run) && why.why === 'retrying'))}
      <p class="notice" data-tone={isOnCourse ? 'active' : 'warning'}>
        <Prose value={explanation(why.detail)} />
        {#if why.until && why.why === 'breaker_open'}
          (the next may start <Time at={why.until} isNext />)
        {:else if why.until && !run.delayed}
          (<Time at={why.until} />)
        {/if}
      </p>
    {/if}
    {#if run.erased}
      <p class="notice" data-tone="neutral">
        This run's data was erased: its payload, output, errors and log. It cannot be retried.
      </p>
    {:else if error && (run.ending || !why || why.why === 'finished')}
      <p class="notice error" data-tone={run.retried_as ? 'neutral' : 'bad'}><Text value={error} /></p>
    {/if}
    {#if run.failed_undos}
      <p class="notice" data-tone="bad">{plural(run.failed_undos, 'undo')} failed in this run.</p>
    {/if}
    <Unsettled {run} />
    {#if run.left_out}<LeftOut leftOut={run.left_out} />{/if}
    <RunFacts {run} />
    {#if run.progress_data !== undefined && run.progress_data !== null}
      <Card title="Progress data"><Code label="Progress data" json={run.progress_data} /></Card>
    {/if}
    {#if earlier.length || later.length}
      {const chain = $derived([...earlier, run, ...later])}
      <Card title="Retries" table>
        {#snippet actions()}
          {#if chain[0]?.retry_of || chain.at(-1)?.retried_as}
            <span class="muted">The chain has more runs than these</span>
          {/if}
        {/snippet}
        <RunTable runs={chain} showsTask={false} current={run.id} />
      </Card>
    {/if}
    {#if run.event}<Card title="Event"><Attributes event={run.event} /></Card>{/if}
    {#if run.steps || run.durable}<Workflow {path} {run} />{/if}
    {#if run.parts}
      <Parts {path} parts={run.parts} />
    {:else if !run.steps && hasLog(run) && !run.delayed}
      <!-- A released attempt is not counted, but has a log. -->
      {const latest = $derived(Math.max(run.attempt, run.starts?.at(-1)?.attempt ?? 0))}
      <Log
        {path}
        attempt={Number(route.get('attempt')) || latest}
        attempts={[...new Set([...run.attempts.map(({ number }) => number), latest])]}
      />
    {/if}
    {#if run.output_tail}
      <Card title="End of the last failure's log">
        <Code label="End of the log" text={run.output_tail} />
      </Card>
    {/if}
    {#if run.stack}<Card title="Stack trace"><Code label="Stack trace" text={run.stack} /></Card>{/if}
    {#if (run.attempts.length || run.starts?.length) && !run.steps}<Attempts {run} />{/if}
    <div class="columns">
      {#each [['Input', run.payload], ['Output', run.output]] as const as [title, json] (title)}
        <Card {title}>
          {#if json === undefined || json === null}<p class="muted">{run.erased ? 'Erased' : 'None'}</p>{:else}<Code
              label={title}
              {json}
            />{/if}
        </Card>
      {/each}
    </div>
  {/snippet}
</Loaded>

<style>
  .error {
    white-space: pre-wrap;
  }
</style>
