<!-- @component Shows the secret of a new token, for the only time. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Code from '../../components/Code.svelte';
  import Dialog from '../../components/Dialog.svelte';

  let { token, onclose }: { token: Schemas['TokenCreated']; onclose: () => void } = $props();

  let block = $state<HTMLElement>();
  let result = $state('');

  async function copy(): Promise<void> {
    try {
      await navigator.clipboard.writeText(token.secret);
      result = 'Copied.';
    } catch {
      // The clipboard needs HTTPS or this machine, and the browser's permission.
      if (block) getSelection()?.selectAllChildren(block);
      result = 'The browser does not allow this. The secret is selected: copy it yourself.';
    }
  }
</script>

<Dialog title="The token {token.name}" {onclose}>
  <p>Copy it now. The cluster does not store it, and cannot show it again.</p>
  <div bind:this={block}><Code label="Secret" text={token.secret} /></div>
  <div class="row">
    <button type="button" onclick={copy}>Copy</button>
    <span class="muted" aria-live="polite">{result}</span>
  </div>
</Dialog>
