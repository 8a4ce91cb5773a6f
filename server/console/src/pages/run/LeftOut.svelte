<!-- @component The workers that got no part of a broadcast, by reason. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Text from '../../components/Text.svelte';
  import { count, plural } from '../../format/text';

  let { leftOut }: { leftOut: NonNullable<Schemas['RunView']['left_out']> } = $props();

  const { workers } = $derived(leftOut);
</script>

<Card title="Left out">
  <p class="notice" data-tone="warning">
    This broadcast did not run on {plural(leftOut.count, 'worker')}.
    {#if leftOut.count > workers.length}These are the first {count(workers.length)}.{/if}
  </p>
  {#each new Set(workers.map(({ reason }) => reason)) as reason (reason)}
    {const names = $derived(workers.filter((other) => other.reason === reason).map(({ worker }) => worker))}
    <p><Badge state={reason} /> <Text value={names.join(', ')} /></p>
  {/each}
</Card>
