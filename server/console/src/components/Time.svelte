<script lang="ts">
  import { LATE_AFTER_MS } from '../format/states';
  import { absoluteTime, formatTime } from '../format/time';

  /** A time that `isNext` is replaced by the next poll once it has passed. Until then it reads `now`. */
  let { at, isNext = false }: { at: string | null | undefined; isNext?: boolean } = $props();
  const ms = $derived(Date.parse(at ?? ''));
</script>

{#if Number.isNaN(ms)}
  <span class="muted">–</span>
{:else}
  <time datetime={at} title="{absoluteTime(ms, false)} local, {absoluteTime(ms, true)}">
    {formatTime(ms, isNext ? LATE_AFTER_MS : 0)}
  </time>
{/if}

<style>
  time {
    font-variant-numeric: tabular-nums;
    white-space: nowrap;
  }
</style>
