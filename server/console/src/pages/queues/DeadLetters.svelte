<script lang="ts">
  import { SvelteSet } from 'svelte/reactivity';

  import type { NamePath, Schemas } from '../../api/client';
  import Bulk, { MAX_AT_ONCE, type Preview } from '../../components/Bulk.svelte';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Filter from '../../components/Filter.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import ParentRun from '../../components/ParentRun.svelte';
  import TaskFilter from '../../components/TaskFilter.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import WorkBadges from '../../components/WorkBadges.svelte';
  import { errorOf } from '../../format/runs';
  import { count, countOf, plural } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import { groupOf, previewReplay, purge, readLetters, replay } from './letters';
  import ReplayLetter from './ReplayLetter.svelte';

  let { path }: { path: NamePath } = $props();

  /** The API neither counts nor searches dead letters, so the page reads them. */
  const READ_AT_FIRST = 1000;
  const GROUPS_SHOWN = 10;
  const ACTIONS = [
    {
      apply: purge,
      requires: 'operate',
      verb: 'Purge',
      past: 'Purged',
      consequence: 'The runs are no longer listed here, and cannot be replayed.',
    },
    {
      apply: replay,
      requires: 'run',
      verb: 'Replay',
      past: 'Replayed',
      consequence:
        'Each starts a new run of its task’s current version, with the payload that it had, and leaves this list.',
    },
  ] as const;
  type Action = (typeof ACTIONS)[number];
  type Run = Schemas['RunView'];

  const task = $derived(route.get('task').trim() || undefined);
  const search = $derived(route.get('search').trim().toLowerCase());
  const group = $derived(route.get('error'));
  const isFiltered = $derived(!!(task || search || group));
  const max = $derived(route.get('read') === 'more' ? MAX_AT_ONCE : READ_AT_FIRST);
  const letters = new Live((signal) => readLetters(path, max, signal, task), 5000);
  const more = $derived(!!letters.value?.more);

  const hasText = (run: Run): boolean => errorOf(run).toLowerCase().includes(search);
  const isInGroup = (run: Run): boolean => !group || groupOf(run) === group;
  const found = $derived(letters.value?.items.filter(hasText) ?? []);
  const groups = $derived([...Map.groupBy(found, groupOf)].sort(([, a], [, b]) => b.length - a.length));
  const matches = $derived(found.filter(isInGroup));

  const allowed = ACTIONS.filter(({ requires }) => session.may(requires));
  const checked = new SvelteSet<string>();
  const selected = $derived(matches.map(({ id }) => id).filter((id) => checked.has(id)));
  let bulk = $state.raw<{ action: Action; runs: string[] }>();
  let editing = $state('');

  async function findAll(signal: AbortSignal): Promise<Preview> {
    const { items, more } = await readLetters(path, MAX_AT_ONCE, signal, task);
    return { names: items.filter((run) => hasText(run) && isInGroup(run)).map(({ id }) => id), more };
  }

  async function find(action: Action, runs: string[], signal: AbortSignal): Promise<Preview> {
    const found = runs.length ? { names: runs } : await findAll(signal);
    return action.apply === replay ? { ...found, ...(await previewReplay(path, found.names, signal)) } : found;
  }
</script>

<div class="row" role="search">
  <TaskFilter />
  <Filter label="Search the errors" name="search" grow />
  {#if group}<a class="button" href={route.with({ error: undefined })}>All errors</a>{/if}
</div>

{#if letters.value?.more}
  <p class="notice row" data-tone="warning">
    <span class="grow">
      There are more. The counts, the groups and the search cover only the oldest {count(letters.value.items.length)}.
    </span>
    {#if max < MAX_AT_ONCE}<a href={route.with({ read: 'more' })}>Read up to {count(MAX_AT_ONCE)}</a>{/if}
  </p>
{/if}

{#if groups.length}
  <Card title="Errors" table>
    <table>
      <thead><tr><th>Error</th><th class="number">Dead letters</th></tr></thead>
      <tbody>
        {#each groups.slice(0, GROUPS_SHOWN) as [error, items] (error)}
          <tr class={{ selected: error === group }}>
            <td>
              <a href={route.with({ error })} aria-current={error === group}><Text value={error} clip={90} /></a>
            </td>
            <td class="number">{countOf({ items, more })}</td>
          </tr>
        {/each}
        {#if groups.length > GROUPS_SHOWN}
          {const items = $derived(groups.slice(GROUPS_SHOWN).flatMap(([, items]) => items))}
          <tr class="muted">
            <td>{plural(groups.length - GROUPS_SHOWN, 'other error')}</td>
            <td class="number">{countOf({ items, more })}</td>
          </tr>
        {/if}
      </tbody>
    </table>
  </Card>
{/if}

<Card title="Dead letters" table>
  {#snippet actions()}
    {#if matches.length}
      <span class="muted">{countOf({ items: matches, more })} {isFiltered ? 'matching' : 'in all'}</span>
      {#each allowed as action (action.verb)}
        <button
          class={['small', { danger: action.apply === purge }]}
          onclick={() => (bulk = { action, runs: selected })}
        >
          {action.verb}
          {selected.length ? `${count(selected.length)} selected` : isFiltered ? 'all matches' : 'all'}
        </button>
      {/each}
    {/if}
  {/snippet}
  <Loaded data={letters}>
    {#if matches.length}
      <table>
        <thead><tr><th>Run</th><th>Task</th><th class="wide-only">Failed</th><th>Error</th><td></td></tr></thead>
        <tbody>
          {#each matches.slice(0, rowCount()) as run (run.id)}
            {const { id, task, finished_at } = $derived(run)}
            <tr>
              <td>
                <span class="run">
                  {#if allowed.length}
                    <input
                      type="checkbox"
                      aria-label="Select {id}"
                      checked={checked.has(id)}
                      onchange={() => checked.delete(id) || checked.add(id)}
                    />
                  {/if}
                  <a class="mono" href={route.to(['runs', id])}>{id}</a>
                  <WorkBadges {run} />
                </span>
              </td>
              <td>
                {#if task}<a href={route.to(['tasks', task])}><Text value={task} clip={30} /></a>{/if}
                {#if run.workflow}<ParentRun of={run.workflow} />{/if}
              </td>
              <td class="wide-only"><Time at={finished_at} /></td>
              <td class="muted"><Text value={errorOf(run)} clip={44} /></td>
              <td class="number">
                {#if session.may('run')}
                  <button class="small" onclick={() => (editing = id)}>Edit and replay</button>
                {/if}
              </td>
            </tr>
          {/each}
        </tbody>
      </table>
    {:else if isFiltered}
      <Empty title={more ? 'No match so far' : 'No dead letter matches'}>
        <a href={route.to(route.page, { tab: 'dead_letters' })}>Clear the filters</a>
      </Empty>
    {:else}
      <Empty title="No dead letters">A run that fails for good is kept here, so that it can be replayed.</Empty>
    {/if}
    <More list={{ more: matches.length > rowCount() }} />
  </Loaded>
</Card>

{#if bulk}
  {const { action, runs } = $derived(bulk)}
  <Bulk
    noun="dead letter"
    verb={action.verb}
    past={action.past}
    consequence={action.consequence}
    danger={action.apply === purge}
    inOrder={action.apply === replay}
    find={(signal) => find(action, runs, signal)}
    apply={async (id) => void (await action.apply(path, id))}
    onclose={() => (bulk = undefined)}
  />
{/if}
{#if editing}<ReplayLetter {path} id={editing} onclose={() => (editing = '')} />{/if}

<style>
  .run {
    display: flex;
    align-items: center;
    gap: 12px;
  }
</style>
