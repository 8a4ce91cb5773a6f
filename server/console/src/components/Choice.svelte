<!-- @component Links that set one parameter of the URL. `choices` maps its values to their names. -->
<script lang="ts">
  import { route } from '../state/route.svelte';

  type Props = { label: string; name: string; choices: Record<string, string>; fallback?: string };
  let { label, name, choices, fallback = '' }: Props = $props();
</script>

<div role="group" aria-label={label}>
  {#each Object.entries(choices) as [value, text] (value)}
    <a href={route.with({ [name]: value })} aria-current={route.get(name, fallback) === value ? 'true' : undefined}>
      {text}
    </a>
  {/each}
</div>

<style>
  div {
    display: inline-flex;
    flex-wrap: wrap;
    padding: 2px;
    border: 1px solid var(--border);
    border-radius: 8px;
    background: var(--sunken);
  }

  a {
    padding: 3px 11px;
    border-radius: 6px;
    color: var(--muted);
    font-size: 13px;
    font-weight: 500;
    white-space: nowrap;
  }

  a:hover,
  a[aria-current] {
    color: var(--text);
    text-decoration: none;
  }

  a[aria-current] {
    background: var(--surface);
    box-shadow: 0 0 0 1px var(--border);
  }

  @media (max-width: 560px) {
    a {
      padding-inline: 6px;
      font-size: 12px;
    }
  }
</style>
