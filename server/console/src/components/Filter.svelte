<!-- @component A text field that sets one parameter of the URL as the user types. -->
<script lang="ts">
  import { route } from '../state/route.svelte';

  type Props = { label: string; name: string; placeholder?: string; grow?: boolean; list?: string };
  let { label, name, placeholder, grow = false, list }: Props = $props();

  let timer = 0;
  $effect(() => () => clearTimeout(timer));

  function update(value: string): void {
    clearTimeout(timer);
    timer = window.setTimeout(() => route.set({ [name]: value }), 60);
  }
</script>

<input
  type="search"
  class={{ grow }}
  aria-label={label}
  {list}
  placeholder={placeholder ?? label}
  spellcheck="false"
  autocapitalize="off"
  value={route.get(name)}
  oninput={(event) => update(event.currentTarget.value)}
/>
