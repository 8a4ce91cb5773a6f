<script lang="ts">
  import { Plus } from 'lucide';

  import { api, call, collect } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Icon from '../../components/Icon.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { count } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import EditCalendar from './EditCalendar.svelte';

  const path = { ns: route.ns };
  const calendars = new Live(
    () => collect(rowCount(), (query) => call(api.GET('/v1/namespaces/{ns}/calendars', { params: { path, query } }))),
    10_000,
  );
  let isCreating = $state(false);
</script>

<PageHeader title="Calendars">
  {#snippet actions()}
    {#if session.may('write')}
      <button class="primary" onclick={() => (isCreating = true)}><Icon icon={Plus} />New calendar</button>
    {/if}
  {/snippet}
</PageHeader>

{#if isCreating}<EditCalendar onclose={() => (isCreating = false)} />{/if}

<Card title="Calendars" hideTitle table>
  <Loaded data={calendars}>
    {#snippet children(list)}
      {#if list.items.length}
        <table>
          <thead>
            <tr>
              <th>Calendar</th><th>Weekdays</th><th class="number">Dates</th><th class="number">Excepted dates</th>
              <th class="number">Windows</th><th class="wide-only">Changed</th>
            </tr>
          </thead>
          <tbody>
            {#each list.items as { name, weekdays, dates, except_dates, windows, updated_at } (name)}
              <tr>
                <td><a class="strong" href={route.to(['calendars', name])}><Text value={name} clip={36} /></a></td>
                <td><Text value={weekdays?.join(', ') || '–'} clip={30} /></td>
                {#each [dates, except_dates, windows] as entries, index (index)}
                  <td class="number">{count(entries?.length ?? 0)}</td>
                {/each}
                <td class="wide-only"><Time at={updated_at} /></td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else}
        <Empty title="No calendars" command="campanile calendar put workdays --weekdays mon-fri --except-dates 12-25">
          A calendar is a set of days that a schedule keeps to, or avoids.
        </Empty>
      {/if}
      <More {list} />
    {/snippet}
  </Loaded>
</Card>
