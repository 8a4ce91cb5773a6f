<script lang="ts">
  import PageHeader from '../../components/PageHeader.svelte';
  import Tabs from '../../components/Tabs.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Audit from './Audit.svelte';
  import Namespaces from './Namespaces.svelte';
  import Tokens from './Tokens.svelte';

  const tabs = $derived([
    'namespaces',
    ...(session.may('access') ? ['tokens'] : []),
    ...(session.may('audit') ? ['audit'] : []),
  ]);
  const tab = $derived(tabs.find((tab) => tab === route.get('tab')));
</script>

<PageHeader title="Access" />
{#if !session.caller?.authentication}
  <p class="notice" data-tone="warning">
    Authentication is off: anyone who reaches this node can do everything, and nothing is audited.
    <code>campanile init</code> sets up tokens and TLS.
  </p>
{/if}
<Tabs {tabs} />
{#if tab === 'tokens'}
  <Tokens />
{:else if tab === 'audit'}
  <Audit />
{:else}
  <Namespaces />
{/if}
