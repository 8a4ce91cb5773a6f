<!-- @component Links that set the `tab` parameter of the URL. The first tab is the default. -->
<script lang="ts">
  import { sentenceCase } from '../format/text';
  import { route } from '../state/route.svelte';

  let { tabs }: { tabs: string[] } = $props();
</script>

<nav aria-label="Sections">
  {#each tabs as tab, index (tab)}
    <a
      href={route.to(route.page, { tab: index ? tab : undefined })}
      aria-current={route.get('tab', tabs[0]) === tab ? 'page' : undefined}
    >
      {sentenceCase(tab)}
    </a>
  {/each}
</nav>

<style>
  nav {
    display: flex;
    flex-wrap: wrap;
    gap: 0 22px;
    border-bottom: 1px solid var(--border);
  }

  a {
    margin-bottom: -1px;
    padding: 7px 0;
    border-bottom: 2px solid transparent;
    color: var(--muted);
    font-weight: 500;
  }

  a:hover,
  a[aria-current] {
    color: var(--text);
    text-decoration: none;
  }

  a[aria-current] {
    border-color: var(--accent);
  }
</style>
