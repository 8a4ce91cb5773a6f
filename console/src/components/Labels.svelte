<!-- @component A task's labels. Each links to the tasks that have it. -->
<script lang="ts">
  import { route } from '../state/route.svelte';
  import Text from './Text.svelte';

  let { labels, max = Infinity }: { labels: Record<string, string> | undefined; max?: number } = $props();
  const texts = $derived(Object.entries(labels ?? {}).map(([key, value]) => `${key}=${value}`));
</script>

{#each texts.slice(0, max) as label (label)}
  <a href={route.to(['tasks'], { labels: label })}><Text value={label} clip={26} /></a>
{/each}
{#if texts.length > max}<span class="muted">+{texts.length - max}</span>{/if}

<style>
  a {
    padding: 1px 7px;
    border-radius: 5px;
    background: var(--sunken);
    color: var(--muted);
    font-size: 12px;
  }
</style>
