<!-- @component Sets `since` and `until` of the URL: to a span before now, or to two times. -->
<script lang="ts">
  import { fromInput, instant, toInput } from '../../format/time';
  import { route } from '../../state/route.svelte';
  import TimeBound from './TimeBound.svelte';

  let { isIncomplete = $bindable() }: { isIncomplete: boolean } = $props();

  const SPANS = {
    '': 'Any time',
    '15m': 'Last 15 minutes',
    '1h': 'Last hour',
    '6h': 'Last 6 hours',
    '24h': 'Last 24 hours',
    '7d': 'Last 7 days',
  };

  const hasBounds = $derived(!!route.get('until') || !Object.hasOwn(SPANS, route.get('since')));
  /** The fields stay while the user empties them. */
  let isEditing = $state(false);
  const isCustom = $derived(hasBounds || (isEditing && !route.get('since')));
  const incomplete = $state({ since: false, until: false });

  $effect(() => {
    isIncomplete = isCustom && (incomplete.since || incomplete.until);
  });

  function choose(span: string): void {
    isEditing = false;
    if (span !== 'custom') return route.set({ since: span, until: undefined });
    route.set({ since: fromInput(toInput(instant(route.get('since', '1h')))) });
  }
</script>

<select
  aria-label="Time range"
  value={isCustom ? 'custom' : route.get('since')}
  onchange={(event) => choose(event.currentTarget.value)}
>
  {#each Object.entries(SPANS) as [value, name] (value)}<option {value}>{name}</option>{/each}
  <option value="custom">Between…</option>
</select>
{#if isCustom}
  <div class="row" onfocusin={() => (isEditing = true)}>
    <TimeBound name="since" bind:isIncomplete={incomplete.since} />
    <TimeBound name="until" bind:isIncomplete={incomplete.until} />
  </div>
{/if}
