<!-- @component A text field that sets one parameter of the URL as the user types. `error` is shown below it. -->
<script lang="ts">
  import { route } from '../state/route.svelte';
  import Text from './Text.svelte';

  type Props = { label: string; name: string; placeholder?: string; grow?: boolean; list?: string; error?: string };
  let { label, name, placeholder, grow = false, list, error }: Props = $props();

  const id = $props.id();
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
  aria-invalid={!!error}
  aria-describedby={error && id}
  {list}
  placeholder={placeholder ?? label}
  spellcheck="false"
  autocapitalize="off"
  value={route.get(name)}
  oninput={(event) => update(event.currentTarget.value)}
/>
{#if error}<p {id} class="toned" data-tone="bad" role="alert"><Text value={error} /></p>{/if}

<style>
  input[aria-invalid='true'] {
    border-color: light-dark(#bb2432, #ff8d93);
  }

  /* It takes a line of its own after the row's fields, so that they stay where they are. */
  p {
    flex-basis: 100%;
    order: 1;
  }
</style>
