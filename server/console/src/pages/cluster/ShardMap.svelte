<!-- @component The owner of every shard. -->
<script lang="ts">
  import { api, call } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import { plural } from '../../format/text';
  import { Live } from '../../state/live.svelte';

  let { nodes }: { nodes: number[] } = $props();

  const shards = new Live(() => call(api.GET('/v1/cluster/shards')), 1000);

  /** Steps around the color wheel, so that neighbouring ids differ most. */
  function colorOf(node: number): string | undefined {
    return node ? `oklch(0.7 0.12 ${135 + node * 137.5})` : undefined;
  }
</script>

<Card title="Shards">
  {#snippet actions()}
    {#each nodes as node (node)}
      <span class="legend" style:--tone-mark={colorOf(node)}>
        Node {node}: {plural(shards.value?.owners.filter((owner) => owner === node).length ?? 0, 'shard')}
      </span>
    {/each}
  {/snippet}
  <Loaded data={shards}>
    {#snippet children({ owners })}
      <div role="img" aria-label="The owners of {owners.length} shards">
        {#each owners as owner, shard (shard)}
          <span style:--tone-mark={colorOf(owner)} title="Shard {shard}: {owner ? `node ${owner}` : 'no owner'}"></span>
        {/each}
      </div>
    {/snippet}
  </Loaded>
  <p class="muted">
    Each task belongs to a shard, whose owner delivers its webhooks. When a node is lost, its shards move to the others.
  </p>
</Card>

<style>
  div {
    display: grid;
    grid-template-columns: repeat(64, 1fr);
    gap: 3px;
  }

  div span {
    aspect-ratio: 1;
    border-radius: 3px;
    background: var(--tone-mark);
    transition: background-color 0.8s;
  }

  @media (max-width: 760px) {
    div {
      grid-template-columns: repeat(32, 1fr);
      gap: 2px;
    }
  }
</style>
