<!-- @component A button that makes a write at once. It takes the attributes of a `<button>`. -->
<script lang="ts">
  import type { HTMLButtonAttributes } from 'svelte/elements';

  import { announce, dismiss } from '../state/messages.svelte';
  import { Writer, type Write } from '../state/writes.svelte';

  let { write, children, ...attributes }: { write: Write } & HTMLButtonAttributes = $props();

  /** An answer may turn Pause into Resume. A click within this time was still meant for Pause. */
  const COOLDOWN_MS = 700;

  const writer = new Writer();
  let isCoolingDown = $state(false);
  let failure: number | undefined;

  async function onclick(event: MouseEvent): Promise<void> {
    if (event.detail > 1 || isCoolingDown) return;
    dismiss(failure);
    if (!(await writer.send(write, (reason) => (failure = announce(reason, 'bad'))))) return;
    isCoolingDown = true;
    setTimeout(() => (isCoolingDown = false), COOLDOWN_MS);
  }
</script>

<!-- With `disabled`, the button would lose the keyboard's focus. -->
<button type="button" {...attributes} aria-disabled={writer.isBusy || isCoolingDown || undefined} {onclick}>
  {@render children?.()}
</button>
