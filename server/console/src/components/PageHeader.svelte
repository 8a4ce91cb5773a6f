<!-- @component The heading of a page, which is also the title of the tab. `children` stand beside it. -->
<script lang="ts">
  import type { Snippet } from 'svelte';

  import { visible } from '../format/text';
  import Text from './Text.svelte';

  type Props = { title: string; parents?: { name: string; href: string }[]; actions?: Snippet; children?: Snippet };
  let { title, parents = [], actions, children }: Props = $props();
</script>

<svelte:head><title>{visible(title)} · Campanile</title></svelte:head>

<header>
  {#if parents.length}
    <nav aria-label="Breadcrumb" class="row muted">
      {#each parents as { name, href } (href)}
        <a {href}><Text value={name} clip={40} /></a><span aria-hidden="true">/</span>
      {/each}
    </nav>
  {/if}
  <div class="row">
    <div class="row grow title">
      <h1><Text value={title} /></h1>
      {@render children?.()}
    </div>
    <div class="row">{@render actions?.()}</div>
  </div>
</header>

<style>
  nav {
    gap: 6px;
    font-size: 13px;
  }

  nav a {
    color: inherit;
  }

  .title {
    gap: 4px 12px;
    min-height: 34px;
  }
</style>
