<script lang="ts">
  import Prose from '../components/Prose.svelte';
  import Text from '../components/Text.svelte';
  import { count } from '../format/text';
  import { dismiss, messages } from '../state/messages.svelte';

  const DETAILS_SHOWN = 1000;
</script>

<div role="status" class="messages stack tight">
  {#each messages.toReversed() as { id, text, tone, details } (id)}
    <div class={['notice stack tight', { stays: tone !== 'good' }]} data-tone={tone}>
      <div class="row">
        <p class="strong grow"><Text value={text} /></p>
        {#if tone !== 'good'}<button class="small" onclick={() => dismiss(id)}>Dismiss</button>{/if}
      </div>
      {#each details.slice(0, DETAILS_SHOWN) as detail, index (index)}<p><Prose value={detail} /></p>{/each}
      {#if details.length > DETAILS_SHOWN}<p>and {count(details.length - DETAILS_SHOWN)} more</p>{/if}
    </div>
  {/each}
</div>

<style>
  .messages {
    position: fixed;
    right: 16px;
    bottom: 16px;
    z-index: 10;
    max-width: min(420px, 100vw - 32px);
    max-height: 50dvh;
    overflow-y: auto;
    border-radius: 8px;
    box-shadow: var(--shadow);
    pointer-events: none;
  }

  .notice {
    border: 1px solid var(--tone-mark);
  }

  .stays {
    pointer-events: auto;
  }

  .row {
    align-items: start;
  }
</style>
