<script lang="ts">
  import Text from '../../components/Text.svelte';

  let { text = $bindable(), error, rows = 9 }: { text: string; error?: string; rows?: number } = $props();

  const id = $props.id();
</script>

<label class="field">
  <span>Payload</span>
  <textarea
    {rows}
    spellcheck="false"
    placeholder="No payload"
    aria-invalid={!!error}
    aria-describedby={error && id}
    bind:value={text}></textarea>
</label>
{#if error}<p {id} class="notice" data-tone="bad" role="alert"><Text value={error} /></p>{/if}
