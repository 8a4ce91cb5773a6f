<!-- @component The end of a list that continues. It raises the `rows` parameter of the URL, which `rowCount` reads. -->
<script lang="ts" module>
  import { route } from '../state/route.svelte';

  const STEP = 50;
  const MAX_ROWS = 1000;

  export function rowCount(): number {
    return Math.min(Math.max(Math.trunc(Number(route.get('rows'))) || STEP, 1), MAX_ROWS);
  }
</script>

<script lang="ts">
  let { list }: { list: { more: boolean } } = $props();
</script>

{#if list.more}
  <div>
    {#if rowCount() < MAX_ROWS}
      <button class="small" onclick={() => route.set({ rows: rowCount() * 2 })}>Show more</button>
    {:else}
      <p class="muted">There may be more. Narrow the filters to see them.</p>
    {/if}
  </div>
{/if}

<style>
  div {
    padding: 10px;
    border-top: 1px solid var(--border);
    text-align: center;
  }
</style>
