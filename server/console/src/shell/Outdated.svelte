<!-- @component Marks a page whose data is overdue. It floats, so that nothing moves under the pointer. -->
<script lang="ts">
  import Time from '../components/Time.svelte';
  import { outdatedSince } from '../state/live.svelte';
  import { session } from '../state/session.svelte';

  const since = $derived(outdatedSince());
</script>

{#if since && !session.outage}
  <p class="notice" data-tone="warning">Old data, last updated <Time at={new Date(since).toISOString()} /></p>
{/if}

<style>
  p {
    position: fixed;
    top: 4px;
    left: 50%;
    z-index: 5;
    width: max-content;
    max-width: 100vw;
    padding-block: 2px;
    border: 1px solid var(--tone-mark);
    translate: -50%;
    pointer-events: none;
  }
</style>
