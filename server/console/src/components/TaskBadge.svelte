<!-- @component A task's state. An active task whose last run failed is `failing`. -->
<script lang="ts">
  import type { Schemas } from '../api/client';
  import Badge from './Badge.svelte';

  let { task }: { task: Schemas['TaskView'] } = $props();
</script>

<Badge state={task.status?.consecutive_failures && task.state !== 'paused' ? 'failing' : task.state} />
