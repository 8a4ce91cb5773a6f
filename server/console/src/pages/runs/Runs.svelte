<script lang="ts">
  import { collect } from '../../api/client';
  import Bulk from '../../components/Bulk.svelte';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Filter from '../../components/Filter.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import RunTable from '../../components/RunTable.svelte';
  import TaskFilter from '../../components/TaskFilter.svelte';
  import Text from '../../components/Text.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import { ACTIONS, preview, type RunAction } from './actions';
  import { filterErrors, filterOf, pagesOf, selectedStates, type RunFilter } from './filter';
  import States from './States.svelte';
  import TimeRange from './TimeRange.svelte';

  const ns = route.ns;
  let hasIncompleteTime = $state(false);
  const errors = $derived(filterErrors());
  const isValid = $derived(!hasIncompleteTime && !Object.values(errors).some(Boolean));
  const filter = $derived(isValid ? filterOf(selectedStates()) : undefined);
  const isFiltered = $derived(
    Object.values(filter ?? {})
      .flat()
      .some(Boolean),
  );
  const runs = new Live(async (signal) => filter && collect(rowCount(), pagesOf(filter, signal), rowCount() / 10));
  const offered = $derived(
    session.may('run') && filter && isFiltered && runs.value?.items.length
      ? ACTIONS.filter(({ states }) => !filter.states.length || filter.states.some((state) => states.includes(state)))
      : [],
  );
  let bulk = $state.raw<{ action: RunAction; filter: RunFilter }>();

  function open(event: SubmitEvent & { currentTarget: HTMLFormElement }): void {
    event.preventDefault();
    route.go(route.to(['runs', String(new FormData(event.currentTarget).get('id')).trim()]));
  }
</script>

<PageHeader title="Runs">
  {#snippet actions()}
    {#each offered as action (action.name)}
      <button
        class={{ danger: action.name === 'cancel' }}
        disabled={runs.loading}
        onclick={() => (bulk = filter && { action, filter })}
      >
        {action.verb} all matches
      </button>
    {/each}
    <form onsubmit={open}>
      <input name="id" aria-label="Open a run by its id" placeholder="Open a run by its id" />
    </form>
  {/snippet}
</PageHeader>

<div class="stack tight" role="search">
  <div class="row">
    <TaskFilter />
    <Filter
      label="Run labels"
      name="run_labels"
      placeholder="Run labels, such as order=17"
      error={errors.runLabels}
      grow
    />
    <Filter label="Task labels" name="labels" placeholder="Task labels, such as team=web" error={errors.labels} grow />
    <TimeRange bind:isIncomplete={hasIncompleteTime} />
  </div>
  {#if errors.other}<p class="notice" data-tone="bad" role="alert"><Text value={errors.other} /></p>{/if}
  <States isCounted={isValid} />
</div>

<Card title="Runs" hideTitle table>
  {#if hasIncompleteTime}
    <Empty title="The time is incomplete">Complete it, or choose another range.</Empty>
  {:else if !isValid}
    <Empty title="The filter has an error">Correct it, or <a href={route.to(['runs'])}>clear the filters</a>.</Empty>
  {:else}
    <Loaded data={runs}>
      {#snippet children(list)}
        {#if list.items.length}
          <RunTable runs={list.items} showsListedTime />
        {:else if isFiltered || list.more}
          <Empty title={list.more ? 'No match so far' : 'No run matches'}>
            <a href={route.to(['runs'])}>Clear the filters</a>
          </Empty>
        {:else}
          <Empty title="No runs yet">
            A run appears when a <a href={route.to(['tasks'])}>task</a> is due, or triggered.
          </Empty>
        {/if}
        <More {list} />
      {/snippet}
    </Loaded>
  {/if}
</Card>

{#if bulk}
  {const { action, filter } = $derived(bulk)}
  {const { verb, past, consequence, apply } = $derived(action)}
  <Bulk
    noun="run"
    {verb}
    {past}
    {consequence}
    danger={action.name === 'cancel'}
    inOrder
    find={(signal) => preview(action, ns, filter, signal)}
    apply={(id, header) => apply({ ns, id }, header)}
    onclose={() => (bulk = undefined)}
  />
{/if}
