<!-- @component The runs that the overview counts as stuck. No filter of the list of runs leaves out those that wait. -->
<script lang="ts">
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import RunTable from '../../components/RunTable.svelte';
  import { LIVE_STATES, STUCK_AFTER } from '../../format/states';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { findStuck } from './problems';

  const ns = route.ns;
  const stuck = new Live(() => findStuck(ns), 5000);
</script>

<PageHeader title="Stuck runs" parents={[{ name: 'Overview', href: route.to(['overview']) }]} />

<p class="muted">
  These runs have not ended after {STUCK_AFTER}. Waits for an approval and waiting functions are left out. To include
  them, or to act on many, open
  <a href={route.to(['runs'], { state: LIVE_STATES.join(), until: STUCK_AFTER })}>all unfinished runs of that age</a>.
</p>

<Card title="Stuck runs" hideTitle table>
  <Loaded data={stuck}>
    {#snippet children({ items, more })}
      {#if items.length}<RunTable runs={items} />{:else}<Empty title={more ? 'None so far' : 'No run is stuck'} />{/if}
    {/snippet}
  </Loaded>
</Card>
{#if stuck.value?.more}<p class="muted">Not all runs were searched, so there may be more.</p>{/if}
