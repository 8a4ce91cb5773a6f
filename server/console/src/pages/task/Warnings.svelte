<!-- @component The warnings of the node's dry run. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Prose from '../../components/Prose.svelte';
  import { explanation } from '../../format/time';

  let { warnings = [] }: { warnings?: Schemas['Warning'][] } = $props();

  function describe({ field, message }: Schemas['Warning']): string {
    return explanation(field && message.startsWith(field) ? `\`${field}\`${message.slice(field.length)}` : message);
  }
</script>

{#each warnings as warning, index (index)}
  <p class="notice" data-tone="warning"><Prose value={describe(warning)} /></p>
{/each}
