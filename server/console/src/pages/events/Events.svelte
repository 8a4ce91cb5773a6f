<script lang="ts">
  import { Send } from 'lucide';

  import { api, call } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Icon from '../../components/Icon.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import Tabs from '../../components/Tabs.svelte';
  import { count } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Brokers from './Brokers.svelte';
  import Hooks from './Hooks.svelte';
  import Recent from './Recent.svelte';
  import SendEvent from './SendEvent.svelte';
  import Sources from './Sources.svelte';

  const COUNTS = [
    ['stored', 'Stored'],
    ['backlog', 'Waiting to be matched'],
    ['pending', 'Pending or kept for steps'],
    ['unfired', 'Unfired'],
    ['dropped', 'Dropped'],
  ] as const;

  const path = { ns: route.ns };
  const latest = new Live(() =>
    call(api.GET('/v1/namespaces/{ns}/cloudevents', { params: { path, query: { limit: 1 } } })),
  );
  const sources = new Live(() => call(api.GET('/v1/namespaces/{ns}/sources', { params: { path } })));
  const failing = $derived(sources.value?.items.filter(({ state }) => state === 'failing').length);
  const tabs = $derived(['recent', 'sources', 'hooks', ...(session.may('observe') ? ['brokers'] : [])]);
  const tab = $derived(tabs.find((tab) => tab === route.get('tab')));
  let isSending = $state(false);
</script>

<PageHeader title="Events">
  {#snippet actions()}
    {#if session.may('run')}
      <button class="primary" onclick={() => (isSending = true)}><Icon icon={Send} />Send an event</button>
    {/if}
  {/snippet}
</PageHeader>

<Card title="Inbox" hideTitle>
  <Loaded data={latest}>
    {#snippet children({ inbox })}
      <dl class="facts">
        {#each COUNTS as [key, title] (key)}
          <div>
            <dt>{title}</dt>
            <dd data-tone="bad" class={{ toned: key === 'dropped' && inbox.dropped }}>{count(inbox[key] ?? 0)}</dd>
          </div>
        {/each}
        {#if failing}
          <div>
            <dt>Sources</dt>
            <dd>
              <a data-tone="bad" class="toned" href={route.to(route.page, { tab: 'sources' })}>
                {count(failing)} failing
              </a>
            </dd>
          </div>
        {/if}
      </dl>
    {/snippet}
  </Loaded>
</Card>
<Tabs {tabs} />
{#if tab === 'sources'}
  <Sources {sources} />
{:else if tab === 'hooks'}
  <Hooks />
{:else if tab === 'brokers'}
  <Brokers />
{:else}
  <Recent />
{/if}

{#if isSending}<SendEvent onclose={() => (isSending = false)} />{/if}
