<!-- @component What differs between two definitions, field by field. -->
<script lang="ts">
  import Text from '../../components/Text.svelte';
  import { differences } from '../../format/json';
  import { plural } from '../../format/text';

  let { before, after }: { before: object; after: object } = $props();

  const SHOWN = 200;
  const all = $derived(differences(before, after));
</script>

<div class="stack tight mono">
  {#each all.slice(0, SHOWN) as { path, before, after }, index (index)}
    <div>
      <div class="muted"><Text value={path} /></div>
      {#if before !== undefined}<del data-tone="bad">− <Text value={before} /></del>{/if}
      {#if after !== undefined}<ins data-tone="good">+ <Text value={after} /></ins>{/if}
    </div>
  {/each}
</div>
{#if all.length > SHOWN}<p class="muted">and {plural(all.length - SHOWN, 'more field')}</p>{/if}
{#if !all.length}<p class="muted">No visible field differs.</p>{/if}

<style>
  del,
  ins {
    display: block;
    padding: 2px 8px;
    background: var(--tone-soft);
    color: var(--tone);
    text-decoration: none;
  }
</style>
