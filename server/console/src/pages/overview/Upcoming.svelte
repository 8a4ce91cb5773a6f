<!-- @component What is due in the next hours. -->
<script lang="ts">
  import { api, call } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Chart from '../../components/Chart.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { plural } from '../../format/text';
  import { DUE_SOON } from '../../format/states';
  import { parseDuration } from '../../format/time';
  import { clock } from '../../state/clock.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { Buckets } from './buckets';

  const SHOWN = 6;

  // A forecast reads every task, so it is fetched rarely, with enough occurrences to last until the next time.
  const forecast = new Live(
    () =>
      call(
        api.GET('/v1/namespaces/{ns}/forecast', {
          params: { path: { ns: route.ns }, query: { within: DUE_SOON, limit: 300 } },
        }),
      ),
    30_000,
  );
  const next = $derived.by(() => {
    const future = forecast.value?.items.filter(({ due_at }) => Date.parse(due_at) > clock.now) ?? [];
    return future.filter(({ task }, index) => future.findIndex((item) => item.task === task) === index).slice(0, SHOWN);
  });
</script>

<Card title="Due in the next {DUE_SOON}">
  {#snippet actions()}
    {#if forecast.value?.total}
      <a class="legend" data-tone="active" href={route.to(['tasks'], { show: 'due' })}>
        {forecast.value.incomplete ? 'over' : ''}
        {plural(forecast.value.total, 'occurrence')}
      </a>
    {/if}
  {/snippet}
  <Loaded data={forecast}>
    {#snippet children({ total, until, minutes })}
      {const buckets = $derived(new Buckets(Date.parse(until) - parseDuration(DUE_SOON), parseDuration(DUE_SOON), 36))}
      {#if total}
        <Chart
          label="Occurrences due over time"
          kind="bars"
          height={150}
          times={buckets.times}
          series={[{ name: 'due', tone: 'active', values: buckets.fill(minutes, ({ count }) => count) }]}
        />
        <div class="stack tight">
          {#each next as { task, due_at } (task)}
            <div class="row">
              <a class="grow" href={route.to(['tasks', task])}><Text value={task} clip={44} /></a>
              <span class="muted"><Time at={due_at} /></span>
            </div>
          {/each}
        </div>
      {:else}
        <Empty title="Nothing is due">Tasks with a schedule appear here before they fire.</Empty>
      {/if}
    {/snippet}
  </Loaded>
</Card>
