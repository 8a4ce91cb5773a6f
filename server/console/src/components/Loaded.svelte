<!-- @component Shows live data once it has arrived, or why it has not. -->
<script lang="ts" generics="T">
  import type { Snippet } from 'svelte';

  import type { Live } from '../state/live.svelte';
  import Text from './Text.svelte';

  let { data, children }: { data: Live<T>; children: Snippet<[NonNullable<T>]> } = $props();
</script>

{#if data.value}
  {@render children(data.value)}
{:else if data.error}
  <p class="notice" data-tone="bad" role="alert"><Text value={data.error.message} /></p>
{:else}
  <p class="muted" aria-busy="true">Loading…</p>
{/if}

<style>
  p {
    margin: 12px 16px;
  }
</style>
