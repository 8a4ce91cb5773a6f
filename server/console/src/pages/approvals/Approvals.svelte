<script lang="ts">
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import TaskFilter from '../../components/TaskFilter.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Answer, { type Question, type Verb } from './Answer.svelte';
  import Asked from './Asked.svelte';
  import { readApprovals } from './list';

  const ns = route.ns;
  const task = $derived(route.get('task').trim() || undefined);
  const approvals = new Live(() => readApprovals(ns, rowCount(), task));
  /** The dialog keeps its step, however the list changes. */
  let answer = $state.raw<{ question: Question; verb: Verb }>();
</script>

<PageHeader title="Approvals" />

<div class="row" role="search"><TaskFilter /></div>

<Loaded data={approvals}>
  {#snippet children(list)}
    {#each list.items as question (`${question.run} ${question.step}`)}
      {const { run, step, since, until, not_by, parents, paused } = $derived(question)}
      {const isStarter = $derived(!!not_by?.includes(session.caller?.name ?? ''))}
      <Card title="{question.task}: {step} · {run}">
        {#snippet actions()}
          {#if session.may('run')}
            <button class="small danger" onclick={() => (answer = { question, verb: 'Reject' })}>Reject</button>
            <button class="small primary" disabled={isStarter} onclick={() => (answer = { question, verb: 'Approve' })}>
              Approve
            </button>
          {/if}
        {/snippet}
        <Asked {question} />
        <p class="muted">
          Run <a class="mono" href={route.to(['runs', run], { step })}>{run}</a>
          {#each parents?.toReversed() ?? [] as parent (parent.run)}
            <span class="parent">
              in <a href={route.to(['runs', parent.run])}><Text value={parent.task} /> {parent.run}</a>
            </span>
          {/each}
          {#if paused}(paused){/if} · asked <Time at={since} />
          {#if until}· times out <Time at={until} />{/if}
          {#if isStarter}· You started this run, so someone else must approve it.{/if}
        </p>
      </Card>
    {:else}
      <Card title="Approvals" hideTitle>
        {#if task}
          <Empty title={list.more ? 'No match so far' : 'No step of this task waits'}>
            <a href={route.to(route.page)}>Clear the filter</a>
          </Empty>
        {:else}
          <Empty title="Nothing waits for an approval">
            A workflow's step with <code>signal</code>, or a durable function's <code>wait</code>, is listed here while
            it waits.
          </Empty>
        {/if}
      </Card>
    {/each}
    <More {list} />
  {/snippet}
</Loaded>

{#if answer}<Answer {...answer} onclose={() => (answer = undefined)} />{/if}

<style>
  .parent {
    margin-inline-end: 0.3em;
  }
</style>
