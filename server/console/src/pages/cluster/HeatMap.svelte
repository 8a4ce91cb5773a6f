<!-- @component How busy each node was over time. A cell without color has no sample: the node was down or starting. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import { count } from '../../format/text';
  import { absoluteTime, formatTime } from '../../format/time';
  import { clock } from '../../state/clock.svelte';
  import type { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';

  let { load }: { load: Live<Schemas['NodeLoad'][]> } = $props();

  const MEASURES = { '': 'All work', decisions: 'Fires', webhooks: 'Webhooks', requests: 'Requests' };
  const CELLS = 60;

  const cellMs = $derived(route.get('span') === '1h' ? 60_000 : 10_000);
  const start = $derived(clock.now - (clock.now % cellMs) - (CELLS - 1) * cellMs);

  function valueOf({ decisions, webhooks, requests }: Schemas['LoadSample']): number {
    return { decisions, webhooks, requests }[route.get('load')] ?? decisions + webhooks + requests;
  }

  const rows = $derived(
    (load.value ?? []).map(({ node, samples }) => {
      const cells = Array.from<number | undefined>({ length: CELLS });
      for (const sample of samples) {
        const index = Math.floor((Date.parse(sample.at) - start) / cellMs);
        if (index in cells) cells[index] = (cells[index] ?? 0) + valueOf(sample);
      }
      return { node, cells, total: cells.reduce((sum: number, cell) => sum + (cell ?? 0), 0) };
    }),
  );
  const highest = $derived(Math.max(1, ...rows.flatMap(({ cells }) => cells.map((cell) => cell ?? 0))));
</script>

<Card title="Load">
  {#snippet actions()}
    <Choice label="Measure" name="load" choices={MEASURES} />
    <Choice label="Time range" name="span" choices={{ '': '10 minutes', '1h': '1 hour' }} />
  {/snippet}
  <Loaded data={load}>
    <div class="map" data-tone="active">
      {#each rows as { node, cells, total } (node)}
        <span class="strong nowrap">Node {node}</span>
        <div class="cells" role="img" aria-label="Load of node {node}: {count(total)} in all">
          {#each cells as cell, index (index)}
            <span
              class={{ sampled: cell !== undefined }}
              style:--share="{14 + (86 * (cell ?? 0)) / highest}%"
              title="{absoluteTime(start + index * cellMs)}: {cell === undefined ? 'no sample' : count(cell)}"
            ></span>
          {/each}
        </div>
      {/each}
      <div class="axis muted">
        <span>{formatTime(start)}</span>
        <span class="wide-only">The strongest color is {count(highest)} in {cellMs / 1000} seconds</span>
        <span>now</span>
      </div>
    </div>
  </Loaded>
</Card>

<style>
  .map {
    display: grid;
    grid-template-columns: auto 1fr;
    align-items: center;
    gap: 3px 14px;
  }

  .cells {
    display: flex;
    gap: min(3px, 0.25vw);
  }

  .cells span {
    flex: 1;
    height: 24px;
    border-radius: 3px;
    background: var(--sunken);
  }

  .cells .sampled {
    background: color-mix(in srgb, var(--tone-mark) var(--share), var(--surface));
  }

  .axis {
    display: flex;
    grid-column: 2;
    justify-content: space-between;
    font-size: 12px;
  }
</style>
