<!-- @component The attributes of a CloudEvent, with its extensions. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Text from '../../components/Text.svelte';

  let { event }: { event: Schemas['CloudEvent'] } = $props();

  const HIDDEN = ['specversion', 'data', 'data_base64', 'campanilenumber', 'campanileaccepted'];

  const { type, ...others } = $derived(event);
  const shown = $derived(Object.entries({ type, ...others }).filter(([name]) => !HIDDEN.includes(name)));
</script>

<dl class="facts">
  {#each shown as [name, value] (name)}
    <div class={{ whole: String(value).length > 80 }}>
      <dt>{name}</dt>
      <dd><Text value={String(value)} /></dd>
    </div>
  {/each}
</dl>
