<script lang="ts">
  import { api, call, collect, repeated } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Filter from '../../components/Filter.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import RunTable from '../../components/RunTable.svelte';
  import { FAILURE_STATES, LIVE_STATES, toneOf } from '../../format/states';
  import { labelsOf, sentenceCase } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import TimeRange from './TimeRange.svelte';

  const STATES = [...LIVE_STATES, 'succeeded', ...FAILURE_STATES, 'cancelled'];

  const selected = $derived(route.get('state').split(',').filter(Boolean));
  const isFiltered = $derived(['state', 'since', 'until', 'labels'].some((name) => route.get(name)));
  const runs = new Live((signal) => {
    const [state, since, until] = ['state', 'since', 'until'].map((name) => route.get(name) || undefined);
    const [path, query] = [{ ns: route.ns }, { state, since, until, label: repeated(labelsOf(route.get('labels'))) }];
    return collect(
      rowCount(),
      (page) => call(api.GET('/v1/namespaces/{ns}/runs', { params: { path, query: { ...query, ...page } }, signal })),
      rowCount() / 10,
    );
  });

  function toggle(state: string): void {
    route.set({ state: STATES.filter((other) => selected.includes(other) !== (other === state)).join() });
  }

  function open(event: SubmitEvent & { currentTarget: HTMLFormElement }): void {
    event.preventDefault();
    route.go(route.to(['runs', String(new FormData(event.currentTarget).get('id')).trim()]));
  }
</script>

<PageHeader title="Runs">
  {#snippet actions()}
    <form onsubmit={open}>
      <input name="id" aria-label="Open a run by its id" placeholder="Open a run by its id" />
    </form>
  {/snippet}
</PageHeader>

<div class="stack tight" role="search">
  <div class="row" role="group" aria-label="States">
    {#each STATES as state (state)}
      <button
        class="small legend"
        data-tone={toneOf(state)}
        aria-pressed={selected.includes(state)}
        onclick={() => toggle(state)}
      >
        {sentenceCase(state)}
      </button>
    {/each}
  </div>
  <div class="row">
    <TimeRange />
    <Filter label="Labels" name="labels" placeholder="Labels, such as team=web" />
  </div>
</div>

<Card title="Runs" hideTitle table>
  <Loaded data={runs}>
    {#snippet children(list)}
      {#if list.items.length}
        <RunTable runs={list.items} />
      {:else if isFiltered}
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
</Card>

<style>
  button {
    gap: 0;
    margin: 0;
    border-color: var(--border);
    border-radius: 99px;
  }

  button[aria-pressed='true'] {
    border-color: var(--tone-mark);
    background: var(--tone-soft);
    color: var(--tone);
  }
</style>
