<!-- @component The events of the namespace's window, newest first. -->
<script lang="ts">
  import { ChevronDown, ChevronRight } from 'lucide';

  import { api, call, collect, type Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Code from '../../components/Code.svelte';
  import Empty from '../../components/Empty.svelte';
  import Filter from '../../components/Filter.svelte';
  import Icon from '../../components/Icon.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import Attributes from './Attributes.svelte';
  import Matches from './Matches.svelte';

  const FIRST_EVENT = `campanile task create on-order --on shop.order.placed --queue orders
campanile event send shop.order.placed`;

  const type = $derived(route.get('type').trim());
  const events = new Live((signal) => {
    const path = { ns: route.ns };
    const query = { type: type || undefined };
    return collect(
      rowCount(),
      (page) =>
        call(api.GET('/v1/namespaces/{ns}/cloudevents', { params: { path, query: { ...query, ...page } }, signal })),
      rowCount() / 10,
    );
  });

  /** The open event, with the list as it was then, so that later events do not push it out of view. */
  let opened = $state.raw<{ event: Schemas['CloudEvent']; items: Schemas['CloudEvent'][] }>();
  $effect(() => {
    void [type, rowCount()];
    opened = undefined;
  });
</script>

<div class="row" role="search">
  <Filter label="Type" name="type" placeholder="Type, such as shop.order.placed or shop.*" grow />
</div>

<Card title="Recent events" hideTitle table>
  <Loaded data={events}>
    {#snippet children(list)}
      {const items = $derived(opened?.items ?? list.items)}
      {#if items.length}
        <table>
          <thead>
            <tr><th>Type</th><th class="wide-only">Source</th><th class="wide-only">Id</th><th>Accepted</th></tr>
          </thead>
          <tbody>
            {#each items as event (event.campanilenumber)}
              {const isOpen = $derived(event === opened?.event)}
              <tr class={{ selected: isOpen }}>
                <td>
                  <button
                    class="plain small"
                    aria-expanded={isOpen}
                    onclick={() => (opened = isOpen ? undefined : { event, items })}
                  >
                    <Icon icon={isOpen ? ChevronDown : ChevronRight} /><Text value={event.type} clip={36} />
                  </button>
                </td>
                <td class="muted wide-only"><Text value={event.source} clip={28} /></td>
                <td class="muted mono wide-only"><Text value={event.id} clip={28} /></td>
                <td><Time at={String(event.campanileaccepted)} /></td>
              </tr>
              {#if isOpen}
                <tr>
                  <td colspan="4">
                    <div class="stack tight detail">
                      <Matches number={Number(event.campanilenumber)} />
                      <Attributes {event} />
                      {#if event.data_base64 !== undefined}
                        <Code label="Data in base64" text={event.data_base64} />
                      {:else if event.data !== undefined}
                        <Code label="Data" json={event.data} />
                      {/if}
                      <p class="muted">The list does not update while an event is open.</p>
                    </div>
                  </td>
                </tr>
              {/if}
            {/each}
          </tbody>
        </table>
      {:else if type}
        <Empty title={list.more ? 'No match so far' : 'No event matches'}>
          Give the whole type, or its start followed by <code>.*</code>, or
          <a href={route.to(route.page)}>clear the filter</a>.
        </Empty>
      {:else}
        <Empty title="No recent events" command={FIRST_EVENT}>
          An event fires the tasks that have a trigger for its type. Create such a task, and send it an event:
        </Empty>
      {/if}
      <More {list} />
    {/snippet}
  </Loaded>
</Card>

<style>
  button.plain {
    padding: 0;
    color: inherit;
    font-size: inherit;
  }

  /* An open event does not change the widths of the columns. */
  .detail {
    contain: inline-size;
    overflow-wrap: anywhere;
  }
</style>
