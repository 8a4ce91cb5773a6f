<script lang="ts">
  import { api, call, type NamePath } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Chart from '../../components/Chart.svelte';
  import { toneOf } from '../../format/states';
  import { plural } from '../../format/text';
  import { duration, runDuration } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';

  let { path }: { path: NamePath } = $props();

  const page = new Live(
    () => call(api.GET('/v1/namespaces/{ns}/tasks/{name}/runs', { params: { path, query: { limit: 100 } } })),
    5000,
  );
  const runs = $derived(
    (page.value?.items ?? [])
      .filter((run) => run.finished_at)
      .sort((a, b) => Date.parse(a.fired_at) - Date.parse(b.fired_at)),
  );
  const median = $derived(runs.map(runDuration).sort((a, b) => a - b)[runs.length >> 1] ?? 0);
  const series = $derived(
    ['succeeded', 'failed', 'timed_out', 'missed', 'cancelled'].map((state) => ({
      name: state.replace('_', ' '),
      tone: toneOf(state),
      values: runs.map((run) => (run.state === state ? runDuration(run) : null)),
    })),
  );
</script>

{#if runs.length}
  <Card title="Durations">
    {#snippet actions()}<span class="muted">
        from fire to end; median {duration(median)} in {plural(runs.length, 'run')}
      </span>{/snippet}
    <Chart
      label="Durations of the latest runs"
      kind="points"
      height={150}
      format={duration}
      times={runs.map((run) => Date.parse(run.fired_at))}
      {series}
      onselect={(index) => route.go(route.to(['runs', runs[index]?.id ?? '']))}
    />
  </Card>
{/if}
