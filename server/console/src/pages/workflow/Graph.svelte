<!-- @component The steps with their dependencies. A large workflow is drawn around the selected step, below a map of all. -->
<script lang="ts">
  import { untrack } from 'svelte';

  import Text from '../../components/Text.svelte';
  import { count, sentenceCase, visible } from '../../format/text';
  import { duration } from '../../format/time';
  import { announce } from '../../state/messages.svelte';
  import { route } from '../../state/route.svelte';
  import type { Drawing } from './layout';
  import { stateOf, toneOfStep, type Step } from './steps';

  /** Steps that have not run have no state to show. `kinds` says what each of them does. */
  type Props = { steps: Step[]; selected: string; kinds?: Map<string, string> };
  let { steps, selected: chosen, kinds }: Props = $props();

  /** The graph shrinks to fit down to this scale, and then scrolls. */
  const MIN_SCALE = 0.78;

  const selected = $derived(chosen);
  const byName = $derived(new Map(steps.map((step) => [step.step, step])));
  let drawing = $state.raw<Drawing>();
  let viewport = $state<HTMLElement>();
  let width = $state(0);
  const scale = $derived(Math.min(1, Math.max(MIN_SCALE, (width - 34) / (drawing?.width ?? 1))));

  async function redraw(center: string): Promise<void> {
    const { draw } = await import('./layout');
    if (drawing?.boxes.length === steps.length) return;
    drawing = draw(
      steps.map(({ step, needs }) => [step, needs ?? []]),
      center,
    );
  }

  $effect(() => {
    const center = selected;
    untrack(() => redraw(center)).catch(() => announce('The graph could not be drawn.', 'bad'));
  });

  $effect(() => {
    const box = drawing?.boxes.find(({ name }) => name === untrack(() => selected));
    if (box && viewport) {
      viewport.scrollTo(
        (box.x + box.width / 2) * scale - viewport.clientWidth / 2,
        box.y * scale - viewport.clientHeight / 2,
      );
    }
  });

  function note({ started_at, finished_at, items, kept, finally: isFinal }: Step): string {
    if (kept) return 'kept';
    if (items) return `${items.succeeded ?? 0}/${items.total}`;
    return started_at && finished_at
      ? duration(Date.parse(finished_at) - Date.parse(started_at))
      : isFinal
        ? 'finally'
        : '';
  }

  function select({ target }: MouseEvent): void {
    const step = (target as HTMLElement).dataset.step;
    if (step) route.set({ step });
  }
</script>

{#if drawing && drawing.boxes.length < steps.length}
  <!-- The Gantt view offers the same choice to the keyboard. -->
  <div class="map" aria-hidden="true" onclick={select}>
    {#each steps as step (step.step)}
      <span
        data-step={step.step}
        data-tone={toneOfStep(step)}
        class={{ selected: step.step === selected }}
        title={visible(step.step)}
      ></span>
    {/each}
  </div>
  <p class="muted">
    The {drawing.boxes.length} of {count(steps.length)} steps that are nearest to <Text value={selected} />. Select
    another above{#if !kinds}, or search in the <a href={route.with({ view: 'gantt' })}>Gantt view</a>{/if}.
  </p>
{/if}
<div class="viewport" bind:this={viewport} bind:clientWidth={width}>
  {#if drawing}
    <div
      class="drawing"
      style:width="{drawing.width}px"
      style:height="{drawing.height}px"
      style:margin-block="{drawing.overhang}px"
      style:zoom={scale}
    >
      <svg width={drawing.width} height={drawing.height} aria-hidden="true">
        {#each drawing.edges as { from, to, path } (`${from} ${to}`)}
          <path d={path} class={{ selected: from === selected || to === selected }} />
        {/each}
      </svg>
      {#each drawing.boxes as { name, x, y, width, height } (name)}
        {const step = $derived(byName.get(name))}
        {#if step}
          <button
            data-tone={toneOfStep(step)}
            aria-pressed={name === selected}
            style:left="{x}px"
            style:top="{y}px"
            style:width="{width}px"
            style:height="{height}px"
            onclick={() => route.set({ step: name })}
          >
            <Text value={name} clip={15} />
            <small>
              <span class="toned">{sentenceCase(kinds?.get(name) ?? stateOf(step))}</span>
              <span class="muted">{note(step)}</span>
            </small>
          </button>
        {/if}
      {/each}
    </div>
  {/if}
</div>

<style>
  .map {
    display: flex;
    flex-wrap: wrap;
    gap: 1px;
    cursor: pointer;
  }

  .map span {
    width: 6px;
    height: 6px;
    border-radius: 1px;
    background: var(--tone-mark);
  }

  .map .selected {
    outline: 2px solid var(--text);
  }

  .viewport {
    display: grid;
    align-items: safe center;
    min-height: 140px;
    max-height: 460px;
    padding: 16px;
    overflow: auto;
    border-radius: 8px;
    background: radial-gradient(var(--border) 1px, transparent 1px) 0 0 / 16px 16px var(--page);
  }

  .drawing {
    position: relative;
    margin-inline: auto;
  }

  svg {
    display: block;
    overflow: visible;
  }

  path {
    fill: none;
    stroke: var(--border-strong);
    stroke-width: 1.5;
  }

  path.selected {
    stroke: var(--accent);
  }

  button {
    position: absolute;
    display: grid;
    align-content: center;
    gap: 0;
    padding: 0 0 0 11px;
    overflow: hidden;
    border-left: 4px solid var(--tone-mark);
    line-height: 1.3;
    text-align: start;
  }

  button[aria-pressed='true'] {
    box-shadow: 0 0 0 2px var(--accent);
  }

  small {
    font-size: 12px;
    font-weight: 400;
  }
</style>
