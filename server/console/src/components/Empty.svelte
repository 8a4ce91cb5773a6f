<!-- @component Stands for an empty list, and says how to begin. -->
<script lang="ts">
  import type { Snippet } from 'svelte';

  let { title, command, children }: { title: string; command?: string; children?: Snippet } = $props();
</script>

<div>
  <p class="strong">{title}</p>
  {#if children}<p class="muted">{@render children()}</p>{/if}
  {#if command}<pre>{command}</pre>{/if}
</div>

<style>
  div {
    display: grid;
    justify-items: center;
    gap: 6px;
    padding: 28px 16px 32px;
    text-align: center;
  }

  pre {
    margin-top: 6px;
    text-align: start;
  }
</style>
