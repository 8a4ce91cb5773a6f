<!-- @component What a run's state does not say about its work. -->
<script lang="ts">
  import type { Schemas } from '../api/client';
  import Badge from './Badge.svelte';

  let { run }: { run: Schemas['RunView'] } = $props();
</script>

{#if run.left_out}<Badge state="{run.left_out.count} left out" tone="warning" />{/if}
{#if run.in_doubt}<Badge state="in_doubt" tone="warning" />{/if}
{#if run.undo_owed}<Badge state="undo_owed" tone="warning" />{/if}
{#if run.settled_as_made}<Badge state="settled_as_made" tone="good" />{/if}
{#if run.erased}<Badge state="erased" />{/if}
{#if run.retried_as}<Badge state="retried" />{/if}
