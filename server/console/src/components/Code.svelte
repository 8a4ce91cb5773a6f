<!-- @component A block of users' text, or of any other value as JSON. -->
<script lang="ts">
  import { visible } from '../format/text';

  let { text, json, label }: { text?: string; json?: unknown; label: string } = $props();
</script>

<!-- The block scrolls, so the keyboard must reach it. -->
<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<pre tabindex="0" role="group" aria-label={label}>{visible(text ?? JSON.stringify(json ?? null, null, 2))}</pre>
