<script lang="ts">
  import { api, call, nodeTime } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import Text from '../../components/Text.svelte';
  import { absoluteTime } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import EditCalendar from './EditCalendar.svelte';
  import Month from './Month.svelte';
  import { layOut, today, zoneOf } from './year';

  let { name }: { name: string } = $props();

  const data = new Live(() => {
    // The OpenAPI document gives `include` the values of a task.
    const params = { path: { ns: route.ns, name }, query: { include: 'titles' as const } };
    return call(api.GET('/v1/namespaces/{ns}/calendars/{name}', { params }));
  }, 10_000);
  const year = $derived(Number(/^[1-9]\d{3}$/.exec(route.get('year'))?.[0] ?? new Date(nodeTime()).getFullYear()));
  let dialog = $state<'edit' | 'delete'>();

  async function remove(): Promise<string> {
    const path = { ns: route.ns, name };
    const page = route.path;
    await call(api.DELETE('/v1/namespaces/{ns}/calendars/{name}', { params: { path } }));
    if (route.path === page) route.go(route.to(['calendars']));
    return `Deleted ${path.name}.`;
  }
</script>

<PageHeader title={name} parents={[{ name: 'Calendars', href: route.to(['calendars']) }]}>
  {#snippet actions()}
    {#if data.value && session.may('write')}
      <button class="danger" onclick={() => (dialog = 'delete')}>Delete</button>
      <button class="primary" onclick={() => (dialog = 'edit')}>Edit</button>
    {/if}
  {/snippet}
</PageHeader>

{#if dialog === 'edit'}
  <EditCalendar calendar={data.value} onclose={() => (dialog = undefined)} />
{:else if dialog === 'delete'}
  <Dialog title="Delete {name}?" action="Delete" danger submit={remove} onclose={() => (dialog = undefined)}>
    <p>A calendar has no history, so this cannot be undone. One that a task uses cannot be deleted.</p>
  </Dialog>
{/if}

<Loaded {data}>
  {#snippet children(calendar)}
    {const { days, entries, windows } = $derived(layOut(calendar, year))}
    {const facts = $derived({
      [`Days in ${year}`]: `${days.filter(({ kind }) => kind === 'included').length}`,
      Weekdays: calendar.weekdays?.join(', ') || '–',
      Hours: calendar.hours?.join(', ') || 'All day',
      'Time zone': calendar.time_zone ?? 'That of each schedule',
    })}
    <Card title="Summary" hideTitle>
      <dl class="facts">
        {#each Object.entries(facts) as [term, value] (term)}
          <div>
            <dt>{term}</dt>
            <dd><Text {value} /></dd>
          </div>
        {/each}
      </dl>
    </Card>
    <Card title={`${year}`}>
      {#snippet actions()}
        <a class="button" href={route.with({ year: year - 1 })}>‹ {year - 1}</a>
        <a class="button" href={route.with({ year: year + 1 })}>{year + 1} ›</a>
      {/snippet}
      <p class="row">
        <span class="legend" data-tone="good">In the calendar</span>
        <span class="legend" data-tone="bad">Excepted</span>
        {#if windows.length}
          <span class="legend" data-tone="active">Has a window (days in <Text value={zoneOf(calendar)} />)</span>
        {/if}
        {#if entries.some(({ title }) => title)}<span class="muted">A dot marks a day with a title.</span>{/if}
      </p>
      <div class="months">
        {#each Map.groupBy(days, ({ date }) => date.slice(0, 7)) as [month, own] (month)}
          <Month days={own} today={today(calendar, nodeTime())} />
        {/each}
      </div>
    </Card>
    {#if entries.length || windows.length}
      <Card title="Entries in {year}" table>
        <table>
          <thead><tr><th>When</th><th>Kind</th><th>Title</th></tr></thead>
          <tbody>
            {#each entries as { first, last, kind, title }, index (index)}
              <tr>
                <td class="nowrap">{first === last ? first : `${first} to ${last}`}</td>
                <td><Badge state={kind} tone={kind === 'included' ? 'good' : 'bad'} /></td>
                <td class="title"><Text value={title} /></td>
              </tr>
            {/each}
            {#each windows as { from, until }, index (index)}
              <tr>
                <td class="nowrap">
                  {absoluteTime(Date.parse(from), true)} to {absoluteTime(Date.parse(until), true)}
                </td>
                <td colspan="2"><Badge state="window" tone="active" /></td>
              </tr>
            {/each}
          </tbody>
        </table>
      </Card>
    {/if}
  {/snippet}
</Loaded>

<style>
  .months {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(min(220px, 100%), 1fr));
    align-items: start;
    gap: 16px 28px;
  }

  .title {
    width: 60%;
    min-width: 220px;
    overflow-wrap: anywhere;
  }
</style>
