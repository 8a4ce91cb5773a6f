<!-- @component How runs ended over time, and how late they fired. -->
<script lang="ts">
  import { nodeTime, type Page, type Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Chart from '../../components/Chart.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import { toneOf } from '../../format/states';
  import { count } from '../../format/text';
  import { duration, parseDuration } from '../../format/time';
  import type { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { Buckets } from './buckets';

  let { counts, since }: { counts: Live<Page<Schemas['RunCounts']>>; since: string } = $props();

  const STATES = ['failed', 'timed_out', 'missed', 'cancelled', 'succeeded'] as const;

  const { minutes, buckets } = $derived({
    minutes: counts.value?.items ?? [],
    buckets: new Buckets(nodeTime() - parseDuration(since), parseDuration(since), 72),
  });
  const series = $derived(
    STATES.map((state) => ({
      state,
      name: state.replace('_', ' '),
      tone: toneOf(state),
      values: buckets.fill(minutes, (minute) => minute[state]),
      total: minutes.reduce((sum, minute) => sum + minute[state], 0),
    })),
  );
  const lateness = $derived(buckets.fill(minutes, (minute) => minute.max_lateness_ms, Math.max));

  function showRuns(index: number): void {
    const start = buckets.times[index] ?? 0;
    const range = { since: new Date(start).toISOString(), until: new Date(start + buckets.size).toISOString() };
    route.go(route.to(['runs'], range));
  }
</script>

<div class="charts">
  <Card title="Finished runs">
    {#snippet actions()}
      {#each series.toReversed().filter(({ total }) => total) as { state, name, tone, total } (state)}
        <a class="legend" data-tone={tone} href={route.to(['runs'], { state, since })}>{count(total)} {name}</a>
      {/each}
    {/snippet}
    <Loaded data={counts}>
      <Chart label="Finished runs by state over time" kind="bars" times={buckets.times} {series} onselect={showRuns} />
    </Loaded>
  </Card>
  <Card title="Lateness">
    {#snippet actions()}<span class="muted">longest time from due to fired</span>{/snippet}
    <Loaded data={counts}>
      <Chart
        label="Lateness over time"
        kind="bars"
        times={buckets.times}
        series={[{ name: 'at most', tone: 'active', values: lateness }]}
        format={duration}
        onselect={showRuns}
      />
    </Loaded>
  </Card>
</div>

<style>
  .charts {
    display: grid;
    grid-template-columns: 3fr 2fr;
    gap: 16px;
  }

  @media (max-width: 1100px) {
    .charts {
      grid-template-columns: 1fr;
    }
  }
</style>
