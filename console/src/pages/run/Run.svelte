<script lang="ts">
  import { api, call } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Code from '../../components/Code.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { isLive } from '../../format/states';
  import { plural } from '../../format/text';
  import { explanation } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import Attributes from '../events/Attributes.svelte';
  import Workflow from '../workflow/Workflow.svelte';
  import Attempts from './Attempts.svelte';
  import Log, { hasLog } from './Log.svelte';
  import Parts from './Parts.svelte';
  import RunActions from './RunActions.svelte';
  import RunFacts from './RunFacts.svelte';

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
  const task = $derived(data.value?.run.workflow?.task ?? data.value?.run.task);
  const parents = $derived([
    { name: 'Runs', href: route.to(['runs']) },
    ...(task ? [{ name: task, href: route.to(['tasks', task]) }] : []),
  ]);
</script>

<PageHeader title="Run {id}" {parents}>
  {#if data.value}<Badge state={data.value.run.paused ? 'paused' : data.value.run.state} />{/if}
  {#snippet actions()}{#if data.value}<RunActions {path} run={data.value.run} />{/if}{/snippet}
</PageHeader>

<Loaded {data}>
  {#snippet children({ run, why })}
    {const error = $derived(run.state === 'succeeded' ? undefined : run.attempts.at(-1)?.error)}
    {#if why && why.why !== 'finished'}
      <p class="notice" data-tone={why.why === 'running' ? 'active' : 'warning'}>
        <Text value={explanation(why.detail)} />
        {#if why.until}(<Time at={why.until} />){/if}
      </p>
    {:else if error}
      <p class="notice error" data-tone="bad"><Text value={error} /></p>
    {/if}
    {#if run.failed_undos}
      <p class="notice" data-tone="bad">{plural(run.failed_undos, 'undo')} failed in this run.</p>
    {/if}
    <RunFacts {run} />
    {#if run.event}<Card title="Event"><Attributes event={run.event} /></Card>{/if}
    {#if run.steps}
      <Workflow {path} {run} />
    {:else if run.parts}
      <Parts {path} parts={run.parts} />
    {:else if hasLog(run)}
      <Log
        {path}
        attempt={Number(route.get('attempt')) || run.attempt}
        attempts={[...new Set([...run.attempts.map(({ number }) => number), run.attempt])]}
      />
    {/if}
    {#if run.output_tail}
      <Card title="End of the last failure's log">
        <Code label="End of the log" text={run.output_tail} />
      </Card>
    {/if}
    {#if run.attempts.length && !run.steps}<Attempts attempts={run.attempts} />{/if}
    <div class="columns">
      {#each [['Input', run.payload], ['Output', run.output]] as const as [title, json] (title)}
        <Card {title}>
          {#if json === undefined || json === null}<p class="muted">None</p>{:else}<Code label={title} {json} />{/if}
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
