<!-- @component The labels of a task or a run. Each links to the tasks or runs that have it. -->
<script lang="ts">
  import { formatLabel } from '../format/labels';
  import { route } from '../state/route.svelte';
  import Text from './Text.svelte';

  type Props = { labels: Record<string, string> | undefined; max?: number; of?: 'tasks' | 'runs' };
  let { labels, max = Infinity, of = 'tasks' }: Props = $props();
  const pairs = $derived(Object.entries(labels ?? {}));
</script>

{#each pairs.slice(0, max) as [key, value] (key)}
  <a href={route.to([of], { [of === 'runs' ? 'run_labels' : 'labels']: formatLabel(key, value) })}>
    <Text value="{key}={value}" clip={26} />
  </a>
{/each}
{#if pairs.length > max}<span class="muted">+{pairs.length - max}</span>{/if}

<style>
  a {
    padding: 1px 7px;
    border-radius: 5px;
    background: var(--sunken);
    color: var(--muted);
    font-size: 12px;
  }
</style>
