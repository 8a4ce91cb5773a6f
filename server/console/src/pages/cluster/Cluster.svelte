<script lang="ts">
  import { api, call, type Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import NodeBadge from '../../components/NodeBadge.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import Prose from '../../components/Prose.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { count } from '../../format/text';
  import { explanation } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { session } from '../../state/session.svelte';
  import HeatMap from './HeatMap.svelte';
  import ShardMap from './ShardMap.svelte';

  const cluster = new Live(() => call(api.GET('/v1/cluster')), 1000);
  // A node that does not respond keeps the samples that it last reported.
  const lastSamples: Record<number, Schemas['LoadSample'][]> = {};
  const load = new Live(async () => {
    const { items } = await call(api.GET('/v1/cluster/load'));
    return items.map((own) => ({
      ...own,
      samples: own.error ? (lastSamples[own.node] ?? []) : (lastSamples[own.node] = own.samples),
    }));
  }, 5000);
  const hasZones = $derived(cluster.value?.nodes.some(({ zone }) => zone));
  let nextLeader = $state(0);
  let isResuming = $state(false);

  function gibibytes(bytes: number): string {
    return `${(bytes / 2 ** 30).toFixed(1)} GiB`;
  }

  async function transfer(): Promise<string> {
    const to = nextLeader;
    const { leader } = await call(api.POST('/v1/cluster/leader', { body: { to } }));
    if (leader && leader !== to) throw new Error(`Node ${leader} is the leader, not node ${to}.`);
    return leader ? `Node ${leader} is the leader.` : `Asked node ${to} to take over. The election is not over yet.`;
  }

  async function resume(): Promise<string> {
    await call(api.POST('/v1/cluster/resume'));
    return 'Resumed the cluster.';
  }
</script>

<PageHeader title="Cluster" />

<Loaded data={cluster}>
  {#snippet children(view)}
    {#if view.held}
      <p class="notice row" data-tone="bad">
        <span class="grow">
          <strong>The cluster is held.</strong> It was restored with <code>--hold</code>, and fires nothing until it is
          resumed.
        </span>
        {#if session.may('cluster')}<button onclick={() => (isResuming = true)}>Resume</button>{/if}
      </p>
    {/if}
    {#if !view.leader}
      <p class="notice" data-tone="bad">
        There is no leader, so nothing fires. A majority of the voting nodes must be up and reach each other.
      </p>
    {/if}
    {#if view.stands_until}
      <p class="notice" data-tone="bad">
        The clocks were set back. Nothing fires until they catch up (<Time at={view.stands_until} />).
      </p>
    {/if}
    {#if view.insecure}
      <p class="notice" data-tone="warning">
        This node runs with <code>--insecure</code>: anyone who reaches it can use it.
      </p>
    {/if}
    {#if view.membership_pending}<p class="notice" data-tone="warning">A change of membership has not finished.</p>{/if}
    {#each view.warnings ?? [] as { message }, index (index)}
      <p class="notice" data-tone="warning"><Prose value={explanation(message)} /></p>
    {/each}
    <Card title="Summary" hideTitle>
      <dl class="facts">
        <div>
          <dt>Leader</dt>
          <dd>{view.leader ? `Node ${view.leader}` : 'none'}, term {view.term}</dd>
        </div>
        <div>
          <dt>Log index</dt>
          <dd>{count(view.applied)}</dd>
        </div>
        <div>
          <dt>All tasks and parts of runs</dt>
          <dd>{count(view.tasks)}</dd>
        </div>
        <div>
          <dt>Version</dt>
          <dd>{view.version}, feature level {view.level}</dd>
        </div>
        <div>
          <dt>Time zone database</dt>
          <dd>{view.tzdb}</dd>
        </div>
      </dl>
    </Card>
    <Card title="Nodes" table>
      <table>
        <thead>
          <tr>
            <th>Node</th><th>State</th>{#if hasZones}<th>Zone</th>{/if}<th class="wide-only">Address</th>
            <th class="number" title="Log entries behind the leader">Lag</th>
            <th class="number" title="Its clock minus the leader's">Clock offset</th>
            <th>Free disk</th><td></td>
          </tr>
        </thead>
        <tbody>
          {#each view.nodes as node (node.id)}
            {const own = $derived(load.value?.find((own) => own.node === node.id && !own.error))}
            <!-- A new leader takes the log of a node that it has never reached to be empty. -->
            {const lag = $derived((node.answers ?? node.up) ? (node.lag ?? own?.lag) : undefined)}
            {const skew = $derived(node.clock_skew_ms ?? own?.clock_skew_ms)}
            <tr>
              <td class="strong nowrap">Node {node.id}</td>
              <td class="nowrap">
                <NodeBadge {node} />
                {#if node.stalled}<Badge state="stalled" tone="bad" />{/if}
                {#if node.distrust}<Text value={node.distrust} clip={30} />{/if}
              </td>
              {#if hasZones}<td><Text value={node.zone ?? '–'} clip={20} /></td>{/if}
              <td class="mono muted wide-only"><Text value={node.api} /></td>
              <td class="number">{typeof lag === 'number' ? count(lag) : '–'}</td>
              <td class="number">{typeof skew === 'number' ? `${Math.round(skew) || 0}ms` : '–'}</td>
              <td class="nowrap">
                {#if own}{gibibytes(own.disk_free_bytes)}
                  <span class="muted">of {gibibytes(own.disk_total_bytes)}</span>{:else}–{/if}
                {#if own?.disk_full}<Badge state="full" tone="bad" />{/if}
              </td>
              <td class="number">
                {#if session.may('cluster') && node.role === 'follower' && node.up}
                  <button class="small" onclick={() => (nextLeader = node.id)}>Make leader</button>
                {/if}
              </td>
            </tr>
          {/each}
        </tbody>
      </table>
    </Card>
    <HeatMap {load} />
    <ShardMap nodes={view.nodes.map(({ id }) => id)} />
  {/snippet}
</Loaded>

{#if isResuming}
  <Dialog title="Resume the cluster?" action="Resume" submit={resume} onclose={() => (isResuming = false)}>
    <p>Tasks begin to fire. If the original cluster still runs, stop it first, or both will run the same tasks.</p>
  </Dialog>
{/if}

{#if nextLeader}
  <Dialog
    title="Make node {nextLeader} the leader?"
    action="Transfer leadership"
    submit={transfer}
    onclose={() => (nextLeader = 0)}
  >
    <p>Firing and writes pause for a moment. No occurrence is lost or doubled.</p>
  </Dialog>
{/if}
