<!-- @component A field for `since` or `until` of the URL. What is typed stays in the field until it is a whole time. -->
<script lang="ts">
  import { untrack } from 'svelte';

  import { fromInput, inputZone, instant, toInput } from '../../format/time';
  import { route } from '../../state/route.svelte';

  type Props = { name: 'since' | 'until'; isIncomplete: boolean };
  let { name, isIncomplete = $bindable() }: Props = $props();

  const bound = $derived(route.get(name));
  /** Times are shown in whole seconds, and `until` is exclusive. The second that the field shows is in the range. */
  const offsetMs = $derived(name === 'until' ? 1000 : 0);
  const shown = $derived.by(() => {
    const at = new Date(instant(bound) - (name === 'until' ? 1 : 0)).getTime();
    return Number.isNaN(at) ? '' : toInput(at);
  });

  function boundOf({ value }: HTMLInputElement): string {
    return value && new Date(Date.parse(fromInput(value)) + offsetMs).toISOString();
  }

  // A part of a time gives no `input` event if the field was empty before.
  function read({ currentTarget: input }: { currentTarget: HTMLInputElement }): void {
    isIncomplete = !input.validity.valid;
    if (!isIncomplete && input.value !== shown) route.set({ [name]: boundOf(input) });
  }

  /** Shows the URL's time, unless the field has just set it. */
  function follow(input: HTMLInputElement): void {
    const value = shown;
    untrack(() => {
      if (!input.validity.valid || boundOf(input) !== bound) input.value = value;
      isIncomplete = false;
    });
  }
</script>

<label class="check">
  {name === 'since' ? 'From' : 'To'} ({inputZone()})
  <input
    type="datetime-local"
    step="1"
    min="1970-01-01T00:00"
    max="9999-12-30T00:00"
    aria-invalid={isIncomplete}
    oninput={read}
    onkeyup={read}
    {@attach follow}
  />
</label>
