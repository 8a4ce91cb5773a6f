<!-- @component The labels of a task or a run. Each links to the tasks or runs that have it. -->
<script lang="ts">
  import { route } from '../state/route.svelte';
  import Text from './Text.svelte';

  type Props = { labels: Record<string, string> | undefined; max?: number; of?: 'tasks' | 'runs' };
  let { labels, max = Infinity, of = 'tasks' }: Props = $props();
  const texts = $derived(Object.entries(labels ?? {}).map(([key, value]) => `${key}=${value}`));
</script>

{#each texts.slice(0, max) as label (label)}
  <a href={route.to([of], { [of === 'runs' ? 'run_labels' : 'labels']: label })}><Text value={label} clip={26} /></a>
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
