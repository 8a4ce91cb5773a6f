<script lang="ts">
  import { Plus } from 'lucide';

  import {
    api,
    call,
    collect,
    nodeTime,
    repeated,
    type IdempotencyKey,
    type Page,
    type Schemas,
  } from '../../api/client';
  import { describeFiring, describeTarget, withoutImportLabels } from '../../api/definition';
  import type { operations } from '../../api/schema';
  import Bulk, { MAX_AT_ONCE, type Outcome, type Preview } from '../../components/Bulk.svelte';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Empty from '../../components/Empty.svelte';
  import Filter from '../../components/Filter.svelte';
  import Icon from '../../components/Icon.svelte';
  import Labels from '../../components/Labels.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import RunStrip from '../../components/RunStrip.svelte';
  import TaskBadge from '../../components/TaskBadge.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { labelError, labelTerms } from '../../format/labels';
  import { DUE_SOON, LATE_AFTER_MS } from '../../format/states';
  import { count } from '../../format/text';
  import { parseDuration } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Drafts from '../task/Drafts.svelte';
  import { DELETE, PAUSE, RESUME, TRIGGER, type TaskAction } from './actions';
  import FirstTask from './FirstTask.svelte';

  type Query = NonNullable<operations['list_tasks']['parameters']['query']>;
  type Match = { task: Schemas['TaskView']; warnings: Schemas['Warning'][] };

  const SHOW = {
    '': 'All',
    failing: 'Failing',
    late: 'Late',
    due: 'Due soon',
    active: 'Active',
    paused: 'Paused',
    finished: 'Finished',
  };
  const DRY_RUNS_AT_ONCE = 4;

  const ns = route.ns;
  const search = $derived(route.get('search').trim());
  const labelsError = $derived(labelError(route.get('labels')));
  const isShowKnown = $derived(Object.hasOwn(SHOW, route.get('show')));
  const isValid = $derived(!labelsError && isShowKnown);
  const isFiltered = $derived(isValid && Object.values(filter()).flat().some(Boolean));
  const allowed = [TRIGGER, PAUSE, RESUME, DELETE].filter(({ requires }) => session.may(requires));
  let bulk = $state.raw<TaskAction>();
  let previewed = new Map<string, Match>();

  /** Throws for a filter that it does not understand. Without that part, it would match more than was meant. */
  function filter(): Query {
    if (!isShowKnown) throw new Error(`There is no filter named ${route.get('show')}.`);
    const dueWithin = (ms: number): Query => ({ state: 'active', due_before: new Date(nodeTime() + ms).toISOString() });
    const shown: Record<string, Query> = {
      failing: { failing: true },
      late: dueWithin(-LATE_AFTER_MS),
      due: dueWithin(parseDuration(DUE_SOON)),
      active: { state: 'active' },
      paused: { state: 'paused' },
      finished: { state: 'finished' },
    };
    const label = repeated(labelTerms(route.get('labels')));
    return { ...shown[route.get('show')], search: search || undefined, label };
  }

  function pages(query: Query, signal: AbortSignal): (page: Query) => Promise<Page<Schemas['TaskView']>> {
    return (page) =>
      call(api.GET('/v1/namespaces/{ns}/tasks', { params: { path: { ns }, query: { ...query, ...page } }, signal }));
  }

  // Beyond the default, "Show more" also searches further.
  const found = new Live(async (signal) =>
    isValid ? collect(rowCount(), pages({ ...filter(), include: 'summary' }, signal), rowCount() / 5) : undefined,
  );
  // Names that start with the search are found at once, however many tasks there are. They are shown meanwhile.
  const starting = new Live(
    async (signal) =>
      search && isValid
        ? collect(rowCount(), pages({ ...filter(), prefix: search, include: 'summary' }, signal), 1)
        : undefined,
    3_600_000,
  );
  const shown = $derived(found.loading && !starting.loading && starting.value?.items.length ? starting : found);

  async function findMatches(action: TaskAction, signal: AbortSignal): Promise<Preview> {
    const { items } = await collect(MAX_AT_ONCE + 1, pages(filter(), signal), Infinity);
    if (items.length > MAX_AT_ONCE) {
      throw new Error(`More than ${count(MAX_AT_ONCE)} tasks match. Narrow the filters, or use the command line.`);
    }
    const tasks = items.filter(({ state }) => state === (action.state ?? state));
    const matches: Match[] = [];
    for (let start = 0; start < tasks.length && !signal.aborted; start += DRY_RUNS_AT_ONCE) {
      const some = tasks.slice(start, start + DRY_RUNS_AT_ONCE);
      const asked = some.map(async (task) => ({ task, warnings: (await action.warnings?.(task)) ?? [] }));
      matches.push(...(await Promise.all(asked)));
    }
    signal.throwIfAborted();
    previewed = new Map(matches.map((match) => [match.task.name, match]));
    const warnings = matches.flatMap(({ task, warnings }) =>
      warnings.map(({ message }) => ({ message: `${task.name}: ${message}` })),
    );
    return { names: [...previewed.keys()], warnings };
  }

  /** Changes the task that the preview had under this name, unless the change now has another consequence. */
  async function apply(action: TaskAction, name: string, header: IdempotencyKey): Promise<Outcome> {
    const { task, warnings } = previewed.get(name) as Match;
    const unseen = (await action.warnings?.(task))?.find(({ code }) => !warnings.some((shown) => shown.code === code));
    return unseen ? { skipped: `since the preview, ${unseen.message}` } : action.send(task, header);
  }
</script>

<PageHeader title="Tasks">
  {#snippet actions()}
    {#if session.may('write')}<a class="button primary" href={route.to(['new-task'])}>
        <Icon icon={Plus} />New task
      </a>{/if}
  {/snippet}
</PageHeader>

<Drafts />

<div class="row" role="search">
  <Filter label="Search by name" name="search" grow />
  <Filter label="Labels" name="labels" placeholder="Labels, such as team=web" error={labelsError} />
  <Choice label="Show" name="show" choices={SHOW} />
</div>

{#if isFiltered && allowed.length && found.value?.items.length}
  <div class="row" role="group" aria-label="All matches">
    <span class="muted">All matches:</span>
    {#each allowed as action (action.verb)}
      <button class={['small', { danger: action.danger }]} onclick={() => (bulk = action)}>{action.verb}</button>
    {/each}
  </div>
{/if}

<Card title="Tasks" hideTitle table>
  {#if isValid}<Loaded data={shown}>
      {#snippet children(list)}
        {#if list.items.length}
          <table aria-busy={found.loading}>
            <thead>
              <tr>
                <th>Name</th><th>State</th><th class="wide-only">Schedule</th><th>Next run</th><th class="wide-only">
                  Last results
                </th>
              </tr>
            </thead>
            <tbody>
              {#each list.items as task (task.id)}
                <tr>
                  <td>
                    <div class="row">
                      <a class="strong" href={route.to(['tasks', task.name])}><Text value={task.name} clip={36} /></a>
                      <span class="wide-only">
                        <span class="row"><Labels labels={withoutImportLabels(task.labels)} max={2} /></span>
                      </span>
                    </div>
                    <div class="muted wide-only target"><Text value={describeTarget(task.target)} clip={42} /></div>
                  </td>
                  <td><TaskBadge {task} /></td>
                  <td class="muted wide-only">
                    <Text value={describeFiring(task.status?.schedules, task.triggers) || 'when triggered'} clip={42} />
                  </td>
                  <td class="next">
                    {#if task.state === 'active' && !task.next && task.triggers?.length}<span class="muted">
                        on an event
                      </span>{:else}
                      <Time isNext at={task.state === 'active' ? task.next?.due_at : undefined} />{/if}
                  </td>
                  <td class="wide-only"><RunStrip runs={task.status?.recent_runs} /></td>
                </tr>
              {/each}
            </tbody>
          </table>
        {:else if list.more}
          <Empty title="No match so far">The namespace is large. Search further, or by the start of the name.</Empty>
        {:else if isFiltered}
          <Empty title="No task matches"><a href={route.to(['tasks'])}>Clear the filters</a></Empty>
        {:else}
          <FirstTask />
        {/if}
        <More {list} />
      {/snippet}
    </Loaded>{:else}
    <Empty title="The filters are not valid"><a href={route.to(['tasks'])}>Clear the filters</a></Empty>{/if}
</Card>

{#if bulk}
  {const action = $derived(bulk)}
  {const { verb, past, consequence, danger } = $derived(action)}
  <Bulk
    noun="task"
    {verb}
    {past}
    {consequence}
    {danger}
    find={(signal) => findMatches(action, signal)}
    apply={(name, header) => apply(action, name, header)}
    onclose={() => (bulk = undefined)}
  />
{/if}

<style>
  .target {
    font-size: 12px;
  }

  .next {
    min-width: 120px;
  }
</style>
