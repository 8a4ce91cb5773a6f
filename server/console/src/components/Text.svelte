<!-- @component Users' text. It cannot reorder its surroundings. With `clip` it takes one line, at most `clip` characters wide. -->
<script lang="ts">
  import { visible } from '../format/text';

  let { value, clip }: { value: string | null | undefined; clip?: number } = $props();
  const text = $derived(visible(value ?? ''));
</script>

{#if clip}
  <bdi class="clipped" style:--width="{clip}ch" title={text.length > clip * 0.8 ? text : undefined}>{text}</bdi>
{:else}
  <bdi>{text}</bdi>
{/if}

<style>
  .clipped {
    display: inline-block;
    max-width: min(var(--width), 50vw);
    overflow: hidden;
    text-decoration: inherit;
    text-overflow: ellipsis;
    vertical-align: bottom;
    white-space: nowrap;
  }
</style>
