<script lang="ts">
  import { api, call, collect } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Empty from '../../components/Empty.svelte';
  import Filter from '../../components/Filter.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';

  const entries = new Live((signal) => {
    const filter = (name: string): string | undefined => route.get(name).trim() || undefined;
    const query = {
      by: filter('by'),
      namespace: filter('in'),
      to: filter('to'),
      refused: route.get('show') === 'denied',
    };
    return collect(
      rowCount(),
      (page) => call(api.GET('/v1/audit', { params: { query: { ...query, ...page } }, signal })),
      rowCount() / 10,
    );
  }, 5000);
</script>

<div class="row" role="search">
  <Filter label="Caller" name="by" placeholder="Caller, such as token:ci" grow />
  <Filter label="Resource" name="to" grow />
  <Filter label="In namespace" name="in" grow />
  <Choice label="Show" name="show" choices={{ '': 'All', denied: 'Denied' }} />
</div>
<Card title="Audit log" hideTitle table>
  <Loaded data={entries}>
    {#snippet children(list)}
      {#if list.items.length}
        <table>
          <thead>
            <tr>
              <th>When</th><th>Caller</th><th>Action</th><th>Resource</th><th class="wide-only">From</th><th
                class="wide-only"
              >
                Reason
              </th>
            </tr>
          </thead>
          <tbody>
            {#each list.items as { at, by, did, refused, count, namespace, to, from, reason }, index (index)}
              <tr>
                <td><Time {at} /></td>
                <td><a href={route.with({ by })}><Text value={by} clip={22} /></a></td>
                <td class="nowrap">
                  <span class="mono"><Text value={did} clip={32} /></span>
                  {#if refused}<Badge state={refused} tone="bad" />{/if}
                  {#if count && count > 1}<span class="muted">× {count}</span>{/if}
                </td>
                <td><Text value={[namespace, to].filter(Boolean).join('/')} clip={30} /></td>
                <td class="muted wide-only"><Text value={from} /></td>
                <td class="muted wide-only"><Text value={reason} clip={24} /></td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else}
        <Empty title={list.more ? 'No match so far' : 'No entries'}>
          With authentication on, every change and every denied request is recorded. Filters match whole names.
        </Empty>
      {/if}
      <More {list} />
    {/snippet}
  </Loaded>
</Card>
