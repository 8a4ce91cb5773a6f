<!-- @component A task's occurrences: the next ones, and every past one with its run or the reason why it has none. -->
<script lang="ts">
  import { api, call, collect, type NamePath, type Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { REASONS } from '../../format/reasons';
  import { errorOf } from '../../format/runs';
  import { toneOf, type Tone } from '../../format/states';
  import { plural, sentenceCase } from '../../format/text';
  import { absoluteTime } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Durations from './Durations.svelte';
  import NewBackfill, { type Range } from './NewBackfill.svelte';

  let { path, task }: { path: NamePath; task: Schemas['TaskView'] } = $props();

  /** The reasons that point to a mistake, and not to a policy. */
  const FAULTS: Schemas['Reason'][] = ['filter_error', 'chain_too_deep', 'rejected'];

  const ledger = new Live(async () => {
    let decidedUntil: string | null | undefined;
    const list = await collect(rowCount(), async (query) => {
      const params = { path, query: { newest_first: true, ...query } };
      const page = await call(api.GET('/v1/namespaces/{ns}/tasks/{name}/ledger', { params }));
      decidedUntil ??= page.decided_until;
      return page;
    });
    return { ...list, decidedUntil };
  });
  // The ledger has no errors. Its failed runs are the task's newest.
  const failures = new Live(async () => {
    const read = (state: Schemas['RunState']) =>
      collect(rowCount(), (page) =>
        call(api.GET('/v1/namespaces/{ns}/tasks/{name}/runs', { params: { path, query: { state, ...page } } })),
      );
    const lists = await Promise.all([read('failed'), read('timed_out')]);
    return new Map(lists.flatMap(({ items }) => items.map((run) => [run.id, run] as const)));
  });
  const upcoming = new Live(() =>
    call(api.GET('/v1/namespaces/{ns}/tasks/{name}/preview', { params: { path, query: { count: 2 } } })),
  );
  const isPaused = $derived(task.state === 'paused');
  const next = $derived(isPaused ? [] : (upcoming.value?.items ?? []));
  let range = $state.raw<Range>();

  const stateOf = (entry: Schemas['LedgerLineView']): string => entry.run_state ?? entry.kind;
  const toneOfEntry = (entry: Schemas['LedgerLineView']): Tone =>
    FAULTS.some((fault) => fault === entry.reason) ? 'warning' : toneOf(stateOf(entry));

  function explain({ reason, backfill, origin }: Schemas['LedgerLineView']): string {
    if (reason) return REASONS[reason];
    return backfill ? 'Started by a backfill.' : origin === 'manual' ? 'Triggered.' : '';
  }

  /** A backfill never runs the times that a calendar excludes. */
  function mayBackfill({ origin, kind, run, reason }: Schemas['LedgerLineView']): boolean {
    return session.may('run') && origin === 'schedule' && kind !== 'fired' && !run && reason !== 'calendar';
  }

  function explainEmpty(): string {
    if (isPaused) return 'The task is paused. Resume it, or trigger a run.';
    if (task.triggers?.length) return 'No event has matched its triggers yet.';
    if (task.schedules?.length) return 'Its schedules have no occurrence left. Trigger the task, or change them.';
    return 'Trigger the task, or add a schedule to its definition.';
  }
</script>

<Durations {path} />
<Card title="Occurrences" table>
  <Loaded data={ledger}>
    {#snippet children(list)}
      {#if isPaused && task.schedules?.length}
        <p class="notice paused" data-tone="warning">
          The task is paused, and its skipped occurrences are recorded in batches. This list is complete until
          {absoluteTime(Math.max(Date.parse(list.decidedUntil ?? task.created_at), Date.parse(task.created_at)))}.
        </p>
      {/if}
      {#if list.items.length || next.length}
        <div class="strip" aria-hidden="true">
          {#each next.toReversed() as { due_at }, index (index)}
            <span class="future" title="Due {absoluteTime(Date.parse(due_at))}"></span>
          {/each}
          {#each list.items.slice(0, 60) as entry, index (index)}
            <a
              href={entry.run ? route.to(['runs', entry.run]) : undefined}
              tabindex="-1"
              data-tone={toneOfEntry(entry)}
              class={{ hollow: !entry.run }}
              title="{sentenceCase(stateOf(entry))}, {absoluteTime(Date.parse(entry.scheduled_at))}. {explain(entry)}"
            ></a>
          {/each}
        </div>
        <table>
          <thead><tr><th>Scheduled</th><th>Outcome</th><th>Run</th><th>Why</th></tr></thead>
          <tbody>
            {#each next.toReversed() as { scheduled_at }, index (index)}
              <tr class="muted">
                <td><Time isNext at={scheduled_at} /></td><td colspan="3"><Badge state="upcoming" /></td>
              </tr>
            {/each}
            {#each list.items as entry, index (index)}
              {const failure = $derived(failures.value?.get(entry.run ?? ''))}
              <tr>
                <td><Time at={entry.scheduled_at} /></td>
                <td><Badge state={stateOf(entry)} tone={toneOfEntry(entry)} /></td>
                <td>
                  {#if entry.run}<a class="mono" href={route.to(['runs', entry.run])}>{entry.run}</a>{/if}
                  {#if mayBackfill(entry)}
                    <button
                      class="small"
                      onclick={() => (range = { from: Date.parse(entry.scheduled_at), to: Date.parse(entry.last) })}
                    >
                      Run these
                    </button>
                  {/if}
                </td>
                <td class="muted why">
                  {explain(entry)}
                  {#if entry.count > 1}{plural(entry.count, 'occurrence')}, the last <Time at={entry.last} />.{/if}
                  {#if failure}
                    <p class="detail">
                      <Text value={errorOf(failure)} clip={56} />
                      {#if failure.retried_as}
                        <a href={route.to(['runs', failure.retried_as])}>Retried as {failure.retried_as}</a>
                      {/if}
                    </p>
                  {/if}
                  {#if entry.event}
                    <div class="detail">
                      Event <Text value={entry.event.id} clip={24} /> of type <Text
                        value={entry.event.type}
                        clip={32}
                      />
                      from <Text value={entry.event.source} clip={24} />
                    </div>
                  {/if}
                  {#if entry.detail}<div class="mono detail"><Text value={entry.detail} /></div>{/if}
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else}
        <Empty title="No occurrences">{explainEmpty()}</Empty>
      {/if}
      <More {list} />
    {/snippet}
  </Loaded>
</Card>

{#if range}<NewBackfill {path} {range} onclose={() => (range = undefined)} />{/if}

<style>
  .paused {
    margin: 6px 16px;
  }

  .strip {
    display: flex;
    flex-direction: row-reverse;
    justify-content: left;
    gap: 3px;
    padding: 6px 16px 8px;
  }

  .strip > * {
    flex: 0 1 16px;
    height: 26px;
    border-radius: 4px;
    background: var(--tone-mark);
  }

  .strip .hollow,
  .strip .future {
    border: 1.5px solid var(--tone-mark);
    background: none;
  }

  .strip .future {
    border-style: dashed;
  }

  .why {
    width: 50%;
  }

  .detail {
    min-width: 280px;
    overflow-wrap: anywhere;
  }
</style>
