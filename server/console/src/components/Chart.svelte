<!-- @component Values over time: stacked bars, lines or points. `times` are milliseconds, in order. -->
<script lang="ts" module>
  import type { Tone } from '../format/states';

  export type Series = { name: string; tone: Tone; values: (number | null)[] };
</script>

<script lang="ts">
  import 'uplot/dist/uPlot.min.css';

  import uPlot from 'uplot';
  import { MediaQuery } from 'svelte/reactivity';

  import { count } from '../format/text';
  import { absoluteTime, parseDuration } from '../format/time';
  import { theme, timeFormat } from '../state/preferences.svelte';

  type Props = {
    label: string;
    kind: 'bars' | 'line' | 'points';
    times: number[];
    series: Series[];
    format?: (value: number) => string;
    height?: number;
    /** Called with the index of the time that was clicked. */
    onselect?: (index: number) => void;
  };
  let { label, kind, times, series, format = count, height = 180, onselect }: Props = $props();

  const COUNT_STEPS = Array.from({ length: 12 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat();
  const DURATION_STEPS = [
    ...COUNT_STEPS.filter((ms) => ms <= 10_000),
    ...'30s 1m 2m 5m 10m 30m 1h 2h 6h 12h 1d 7d 30d 365d'.split(' ').map(parseDuration),
  ];

  const prefersDark = new MediaQuery('prefers-color-scheme: dark');
  let element = $state<HTMLElement>();
  let width = $state(0);
  let plot = $state.raw<uPlot>();
  let cursor = $state<{ index: number; left: number }>();
  const tones = $derived(series.map(({ tone }) => tone).join());

  /** A canvas cannot use CSS variables, so an element resolves them. */
  function color(variable: string, tone = 'neutral'): string {
    const probe = document.body.appendChild(document.createElement('span'));
    probe.dataset.tone = tone;
    probe.style.color = `var(${variable})`;
    const { color } = getComputedStyle(probe);
    probe.remove();
    return color;
  }

  function seriesOptions(tone: string): uPlot.Series {
    const stroke = color('--tone-mark', tone);
    if (kind === 'points') return { stroke, paths: () => null, points: { show: true, size: 6, fill: stroke } };
    if (kind === 'line') return { stroke, width: 1.5, fill: color('--tone-soft', tone), points: { show: false } };
    return { fill: stroke, width: 0, points: { show: false }, paths: uPlot.paths.bars?.({ size: [0.72, 28] }) };
  }

  function options(): uPlot.Options {
    const axis = {
      stroke: color('--muted'),
      font: `11px ${getComputedStyle(document.body).fontFamily}`,
      ticks: { show: false },
    };
    const tick = (at: number, step: number): string =>
      absoluteTime(at).slice(...(step >= 86_400_000 ? [5, 10] : [11, step < 60_000 ? 19 : 16]));
    return {
      width: 0,
      height,
      ms: 1,
      padding: [8, 16, 0, 0],
      tzDate: (at) => (timeFormat.value === 'utc' ? uPlot.tzDate(new Date(at), 'Etc/UTC') : new Date(at)),
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, points: { show: false } },
      scales: {
        x: { range: ({ data }, min, max) => padded(min, max, data[0].length) },
        y: { range: (_, __, max) => [0, Math.max(max * 1.1, 2)] },
      },
      axes: [
        {
          ...axis,
          size: 26,
          space: 70,
          grid: { show: false },
          values: (_, ticks, __, ___, step) => ticks.map((at) => tick(at, step)),
        },
        {
          ...axis,
          size: 50,
          incrs: format === count ? COUNT_STEPS : DURATION_STEPS,
          grid: { stroke: color('--border'), width: 1 },
          values: (_, ticks) => ticks.map((value) => (value ? format(value) : '0')),
        },
      ],
      // The highest sum is drawn first, and the lower ones over it.
      series: [{}, ...tones.split(',').reverse().map(seriesOptions)],
      hooks: {
        setCursor: [
          ({ cursor: { idx, left } }) => (cursor = idx == null ? undefined : { index: idx, left: left ?? 0 }),
        ],
      },
    };
  }

  /** Leaves room for half a bar at each end. */
  function padded(min: number, max: number, length: number): [number, number] {
    const margin = length > 1 ? (max - min) / (length - 1) / 2 : 30_000;
    return [min - margin, max + margin];
  }

  function stacked(): (number | null)[][] {
    if (kind !== 'bars') return series.map(({ values }) => values);
    const sums = times.map(() => 0);
    return series.map(({ values }) =>
      values.map((value, index) => (value ? (sums[index] = (sums[index] ?? 0) + value) : null)),
    );
  }

  $effect(() => {
    void [theme.value, prefersDark.current, timeFormat.value];
    const created = new uPlot(options(), [[]], element);
    plot = created;
    return () => created.destroy();
  });
  $effect(() => plot?.setSize({ width, height }));
  $effect(() => plot?.setData([times, ...stacked().reverse()]));
</script>

<!-- A click only narrows a list that the page also links to. -->
<!-- svelte-ignore a11y_click_events_have_key_events, a11y_no_noninteractive_element_interactions -->
<div
  role="img"
  aria-label={label}
  class={['chart', { selectable: onselect }]}
  style:height="{height}px"
  bind:clientWidth={width}
  onclick={() => cursor && onselect?.(cursor.index)}
>
  <div class="plot" bind:this={element}></div>
  {#if cursor && cursor.index < times.length}
    <div class="tip" style:left="{cursor.left + (cursor.left > width / 2 ? -150 : 72)}px">
      <div class="muted">{absoluteTime(times[cursor.index] ?? 0)}</div>
      {#each series as { name, tone, values } (name)}
        {const value = $derived(values[cursor.index])}
        {#if value || (value === 0 && series.length === 1)}
          <div data-tone={tone}><span class="toned strong">{format(value)}</span> {name}</div>
        {/if}
      {/each}
    </div>
  {/if}
</div>

<style>
  .chart {
    position: relative;
  }

  .selectable {
    cursor: pointer;
  }

  .plot {
    position: absolute;
  }

  .plot :global(.u-cursor-x) {
    border-color: var(--border-strong);
  }

  .tip {
    position: absolute;
    top: 0;
    width: 190px;
    padding: 6px 10px;
    border: 1px solid var(--border);
    border-radius: 8px;
    background: var(--surface);
    font-size: 12px;
    pointer-events: none;
  }
</style>
