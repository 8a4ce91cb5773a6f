<script lang="ts">
  import { api, call, type Page, type Schemas } from '../../api/client';
  import Action from '../../components/Action.svelte';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Filter from '../../components/Filter.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { count, plural } from '../../format/text';
  import type { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import type { Answer } from '../../state/writes.svelte';

  type Source = Schemas['SourceView'];

  let { sources }: { sources: Live<Page<Source>> } = $props();

  const search = $derived(route.get('search').trim().toLowerCase());

  function facts(source: Source): [string, string][] {
    const { broker, topic, stream, node, partitions, accepted, duplicates, rejected, kept, gap_count, lost } = source;
    return Object.entries({
      Broker: broker,
      Topic: topic,
      ...(stream && { Stream: stream }),
      Node: node ? String(node) : '–',
      Lag: partitions.length ? count(partitions.reduce((sum, { lag }) => sum + lag, 0)) : '–',
      Accepted: count(accepted),
      Duplicates: count(duplicates),
      Rejected: count(rejected),
      ...(kept && { 'Kept for a replay': count(kept) }),
      ...(gap_count && { Gaps: count(gap_count) }),
      ...(lost && { Lost: count(lost) }),
    });
  }

  async function setPaused(name: string, paused: boolean): Promise<Answer> {
    // A write replaces all settings, so they are read just before.
    const params = { path: { ns: route.ns, name } };
    const settings = await call(api.GET('/v1/namespaces/{ns}/sources/{name}', { params }));
    const body = { ...settings, paused };
    const { warnings } = await call(api.PUT('/v1/namespaces/{ns}/sources/{name}', { params, body }));
    return { done: `${paused ? 'Paused' : 'Resumed'} ${name}.`, warnings };
  }
</script>

<Loaded data={sources}>
  {#snippet children({ items })}
    {#if items.length}<div class="row" role="search"><Filter label="Search by name" name="search" grow /></div>{/if}
    {#each items.filter(({ name }) => name.toLowerCase().includes(search)) as source (source.name)}
      {const { name, state, paused, error, warning, failing_since, rejects, gaps = [] } = $derived(source)}
      <Card title="Source {name}">
        {#snippet actions()}
          <Badge {state} />
          {#if session.may('write')}
            <Action class="small" write={() => setPaused(name, !paused)}>{paused ? 'Resume' : 'Pause'}</Action>
          {/if}
        {/snippet}
        {#if error}
          <p class="notice" data-tone="bad">
            <Text value={error} />
          </p>
        {/if}
        {#if warning}<p class="notice" data-tone="warning"><Text value={warning} /></p>{/if}
        <dl class="facts">
          {#each facts(source) as [title, value] (title)}
            <div>
              <dt>{title}</dt>
              <dd><Text {value} /></dd>
            </div>
          {/each}
          {#if failing_since}
            <div>
              <dt>Began to fail</dt>
              <dd><Time at={failing_since} /></dd>
            </div>
          {/if}
        </dl>
        {#if gaps.length}
          <details>
            <summary>Latest gaps</summary>
            {#each gaps.toReversed() as { at, messages, detail }, index (index)}
              <div class="entry">
                <p class="row muted"><Time {at} />{messages ? plural(messages, 'message') : 'Size unknown'}</p>
                <Text value={detail} />
              </div>
            {/each}
          </details>
        {/if}
        {#if rejects.length}
          <details>
            <summary>Latest rejected messages</summary>
            {#each rejects.toSorted((a, b) => Date.parse(b.at) - Date.parse(a.at)) as { id, at, code, detail }, index (index)}
              <div class="entry">
                <p class="row muted"><Time {at} /><code>{code}</code><code><Text value={id} clip={40} /></code></p>
                <Text value={detail} />
              </div>
            {/each}
          </details>
        {/if}
      </Card>
    {:else}
      <Card title="Sources" hideTitle table>
        {#if items.length}
          <Empty title="No source matches"><a href={route.with({ search: undefined })}>Clear the filter</a></Empty>
        {:else}
          <Empty
            title="No sources"
            command="campanile source put orders --broker bus --topic orders --type shop.order.placed"
          >
            A source reads a topic of a broker, and turns its messages into events:
          </Empty>
        {/if}
      </Card>
    {/each}
  {/snippet}
</Loaded>

<style>
  .facts {
    grid-template-columns: repeat(auto-fill, minmax(96px, 1fr));
  }

  summary {
    font-weight: 500;
    cursor: pointer;
  }

  .entry {
    margin-top: 8px;
    padding-top: 8px;
    border-top: 1px solid var(--border);
  }
</style>
