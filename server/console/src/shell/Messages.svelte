<script lang="ts">
  import Text from '../components/Text.svelte';
  import { messages } from '../state/messages.svelte';
</script>

<div role="status" class="stack tight">
  {#each messages as { id, text, tone } (id)}
    <p class="notice strong" data-tone={tone}><Text value={text} /></p>
  {/each}
</div>

<style>
  div {
    position: fixed;
    right: 16px;
    bottom: 16px;
    z-index: 10;
    max-width: min(420px, 100vw - 32px);
    pointer-events: none;
  }

  p {
    max-height: 40vh;
    overflow: hidden;
    border: 1px solid var(--tone-mark);
    box-shadow: var(--shadow);
  }
</style>
