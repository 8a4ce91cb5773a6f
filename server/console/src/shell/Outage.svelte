<!-- @component Says that the page is out of date, and offers the other nodes that the cluster had. -->
<script lang="ts">
  import { api, call } from '../api/client';
  import Text from '../components/Text.svelte';
  import Time from '../components/Time.svelte';
  import { Live, outdatedSince } from '../state/live.svelte';
  import { route } from '../state/route.svelte';
  import { session } from '../state/session.svelte';

  const mayObserve = $derived(session.may('observe'));
  const cluster = new Live(async () => (mayObserve ? call(api.GET('/v1/cluster')) : undefined), 60_000);
  const others = $derived(cluster.value?.nodes.filter(({ id, api }) => id !== cluster.value?.node && api) ?? []);
</script>

{#if session.outage}
  {const { error, since } = $derived(session.outage)}
  <p class="notice" data-tone="warning" role="alert">
    <strong>
      {#if error.code === 'no_leader'}
        The cluster has no leader.
      {:else if error.code === 'not_renewed'}
        Your session cannot be renewed: <Text value={error.message} />.
      {:else}
        {session.caller ? `Node ${session.caller.node}` : 'The node'} does not respond.
      {/if}
    </strong>
    This page was last current <Time at={new Date(Math.min(since, outdatedSince() ?? since)).toISOString()} />, and
    keeps trying.
    {#if error.code === 'not_renewed'}
      <button class="small" onclick={() => (session.needsSignIn = true)}>Sign in another way</button>
    {:else if error.code !== 'no_leader'}
      {#each others as { id, api } (id)}
        <a href="{location.protocol}//{api}/console/{route.with({})}">Open on node {id}</a>
      {/each}
    {/if}
  </p>
{/if}

<style>
  p {
    position: sticky;
    top: 8px;
    z-index: 5;
    border: 1px solid var(--tone-mark);
  }

  a {
    margin-inline: 4px;
  }
</style>
