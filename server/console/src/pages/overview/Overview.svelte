<script lang="ts">
  import { api, call } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import NodeBadge from '../../components/NodeBadge.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import QueueTable from '../../components/QueueTable.svelte';
  import Stat from '../../components/Stat.svelte';
  import { FAILURE_STATES, LIVE_STATES, STUCK_AFTER } from '../../format/states';
  import { count, plural } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import { firingFirst } from '../alerts/rules';
  import { readApprovals } from '../approvals/list';
  import FirstTask from '../tasks/FirstTask.svelte';
  import Activity from './Activity.svelte';
  import Attention from './Attention.svelte';
  import { needsAttention, readFindings } from './checks';
  import Findings from './Findings.svelte';
  import { findFailing, findLate, findStuck } from './problems';
  import TaskCount from './TaskCount.svelte';
  import Upcoming from './Upcoming.svelte';

  const RANGES = { '1h': '1 hour', '6h': '6 hours', '24h': '24 hours' };

  const path = { ns: route.ns };
  const since = $derived(Object.keys(RANGES).find((range) => range === route.get('since')) ?? '1h');
  const mayObserve = session.may('observe');

  const namespace = new Live(() => call(api.GET('/v1/namespaces/{ns}', { params: { path } })));
  const counts = new Live(
    () => call(api.GET('/v1/namespaces/{ns}/run-counts', { params: { path, query: { since } } })),
    5000,
  );
  const failing = new Live(() => findFailing(path.ns), 5000);
  const late = new Live(() => findLate(path.ns), 10_000);
  const stuck = new Live(() => findStuck(path.ns), 10_000);
  const approvals = new Live(() => readApprovals(path.ns, 100), 5000);
  const queues = new Live(
    () => call(api.GET('/v1/namespaces/{ns}/queues', { params: { path, query: { include: 'age' } } })),
    5000,
  );
  const sources = new Live(() => call(api.GET('/v1/namespaces/{ns}/sources', { params: { path } })), 5000);
  const rules = new Live(() => call(api.GET('/v1/namespaces/{ns}/alerts', { params: { path } })), 5000);
  const findings = new Live((signal) => readFindings(path.ns, signal), 30_000);
  const cluster = new Live(async () => (mayObserve ? call(api.GET('/v1/cluster')) : undefined));

  const urgent = $derived(findings.value?.items.filter(needsAttention) ?? []);
  const failingSources = $derived(sources.value?.items.filter(({ state }) => state === 'failing') ?? []);
  const firing = $derived(firingFirst(rules.value?.items.filter(({ firing }) => firing) ?? []));
  const failed = $derived(
    counts.value?.items.reduce((sum, minute) => sum + minute.failed + minute.timed_out + minute.missed, 0),
  );
</script>

<PageHeader title="Overview">
  {#snippet actions()}<Choice label="Time range" name="since" choices={RANGES} fallback="1h" />{/snippet}
</PageHeader>

<Loaded data={namespace}>
  {#snippet children({ tasks, live_runs, dead_letters, dead_letters_evicted })}
    <div class="stats">
      <Stat
        label="Failing tasks"
        hint="until a run succeeds"
        tone="bad"
        value={failing.value?.items.length}
        atLeast={failing.value?.more}
        href={route.to(['tasks'], { show: 'failing' })}
      />
      <Stat
        label="Failed runs"
        hint="in the last {since}"
        tone="bad"
        value={failed}
        href={route.to(['runs'], { state: FAILURE_STATES.join(), since })}
      />
      <Stat
        label="Late tasks"
        hint="due, but not fired"
        tone="warning"
        value={late.value?.items.length}
        atLeast={late.value?.more}
        href={route.to(['tasks'], { show: 'late' })}
      />
      <Stat
        label="Stuck runs"
        hint="unfinished after {STUCK_AFTER}"
        tone="warning"
        value={stuck.value?.items.length}
        atLeast={stuck.value?.more}
        href={route.to(['stuck-runs'])}
      />
      <Stat
        label="Approvals"
        hint="waiting for an answer"
        tone="warning"
        value={approvals.value?.items.length}
        atLeast={approvals.value?.more}
        href={route.to(['approvals'])}
      />
      <Stat
        label="Live runs"
        hint="waiting or running"
        value={live_runs}
        href={route.to(['runs'], { state: LIVE_STATES.join() })}
      />
      <TaskCount total={tasks} />
    </div>
    {#if failing.value && (tasks || failingSources.length || firing.length || urgent.length)}
      <Attention
        failing={failing.value.items}
        late={late.value?.items}
        stuck={stuck.value?.items}
        cluster={cluster.value}
        {firing}
        sources={failingSources}
        findings={urgent}
        isComplete={[failing, late, stuck].every(({ value }) => value?.more === false)}
      />
    {/if}
    <Findings data={findings} rules={rules.value?.items} evicted={dead_letters_evicted} />
    {#if tasks === 0}<Card title="Get started" hideTitle><FirstTask /></Card>{/if}
    <Activity {counts} {since} />
    <div class="columns">
      <Upcoming />
      <div class="stack">
        <Card title="Queues" table>
          {#snippet actions()}
            {#if dead_letters}<a href={route.to(['queues'])}>{plural(dead_letters, 'dead letter')}</a>{/if}
          {/snippet}
          <Loaded data={queues}>
            {#snippet children({ items })}
              {#if items.length}
                <QueueTable queues={items} max={5} />
              {:else}
                <Empty title="No queues">A queue appears when a task names it as its target.</Empty>
              {/if}
            {/snippet}
          </Loaded>
        </Card>
        {#if cluster.value}
          <Card title="Nodes" table>
            <table>
              <thead><tr><th>Node</th><th>State</th><th class="number">Shards</th></tr></thead>
              <tbody>
                {#each cluster.value.nodes as node (node.id)}
                  <tr>
                    <td><a class="strong" href={route.to(['cluster'])}>Node {node.id}</a></td>
                    <td><NodeBadge {node} /></td>
                    <td class="number"><a href={route.to(['cluster'])}>{count(node.shards)}</a></td>
                  </tr>
                {/each}
              </tbody>
            </table>
          </Card>
        {/if}
      </div>
    </div>
  {/snippet}
</Loaded>

<style>
  .stats {
    display: grid;
    grid-template-columns: repeat(7, 1fr);
    gap: 12px;
  }

  @media (max-width: 1200px) {
    .stats {
      grid-template-columns: repeat(4, 1fr);
    }
  }

  @media (max-width: 560px) {
    .stats {
      grid-template-columns: 1fr 1fr;
    }
  }
</style>
