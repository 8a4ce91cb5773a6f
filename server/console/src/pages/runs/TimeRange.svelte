<!-- @component Sets `since` and `until` of the URL: to a span before now, or to two times. -->
<script lang="ts">
  import { fromInput, inputZone, instant, toInput } from '../../format/time';
  import { route } from '../../state/route.svelte';

  const SPANS = {
    '': 'Any time',
    '15m': 'Last 15 minutes',
    '1h': 'Last hour',
    '6h': 'Last 6 hours',
    '24h': 'Last 24 hours',
    '7d': 'Last 7 days',
  };
  const BOUNDS = { since: 'From', until: 'To' };

  const isCustom = $derived(!!route.get('until') || !Object.hasOwn(SPANS, route.get('since')));

  function choose(span: string): void {
    const since = span === 'custom' ? new Date(instant(route.get('since', '1h'))).toISOString() : span;
    route.set({ since, until: undefined });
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
  {#each Object.entries(BOUNDS) as [name, label] (name)}
    {const at = $derived(instant(route.get(name)))}
    <input
      type="datetime-local"
      step="1"
      max="9999-12-30T00:00"
      aria-label="{label} ({inputZone()})"
      value={Number.isNaN(at) ? '' : toInput(at)}
      onchange={({ currentTarget: { value } }) => route.set({ [name]: value && fromInput(value) })}
    />
  {/each}
{/if}
