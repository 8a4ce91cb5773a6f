<!-- @component A sentence of the node. What it puts between backticks is shown as code. -->
<script lang="ts">
  import { visible } from '../format/text';

  let { value }: { value: string } = $props();
  const parts = $derived(visible(value).split(/`([^`]+)`/));
</script>

<bdi>
  {#each parts as part, index (index)}{#if index % 2}<code>{part}</code>{:else}{part}{/if}{/each}
</bdi>
