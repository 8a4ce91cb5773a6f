<!-- @component A labelled input for one value of a definition. -->
<script lang="ts">
  import type { HTMLInputAttributes } from 'svelte/elements';

  import { toJson } from '../../../format/json';

  type Props = Omit<HTMLInputAttributes, 'value'> & { label: string; value: unknown; set: (text: string) => void };
  let { label, value, set, ...attributes }: Props = $props();
</script>

<label class="field">
  <span>{label}</span>
  <input
    spellcheck="false"
    autocapitalize="off"
    {...attributes}
    value={typeof value === 'string' ? value : value === undefined || value === null ? '' : toJson(value)}
    oninput={(event) => set(event.currentTarget.value)}
  />
</label>
