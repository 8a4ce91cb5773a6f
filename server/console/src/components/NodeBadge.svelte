<script lang="ts">
  import type { Schemas } from '../api/client';
  import Badge from './Badge.svelte';

  let { node }: { node: Schemas['NodeView'] } = $props();
</script>

<Badge state={node.up || node.answers ? node.role : 'down'} />
