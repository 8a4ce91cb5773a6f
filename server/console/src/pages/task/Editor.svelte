<!-- @component Loads the editor, which most visits do not need. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';

  let props: { name?: string; task?: Schemas['TaskView'] } = $props();
</script>

{#await import('./editor/TaskEditor.svelte')}
  <p class="muted" aria-busy="true">Loading…</p>
{:then { default: TaskEditor }}
  <TaskEditor {...props} />
{:catch}
  <p class="notice" data-tone="bad" role="alert">The editor could not be loaded. Reload the page.</p>
{/await}
