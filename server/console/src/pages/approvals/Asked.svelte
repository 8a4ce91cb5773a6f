<!-- @component The prompt and the data of a step that takes a signal. -->
<script lang="ts">
  import Code from '../../components/Code.svelte';
  import Text from '../../components/Text.svelte';

  let { question }: { question: { prompt?: string | null; data?: unknown; rejected_before?: string | null } } =
    $props();
</script>

{#if question.rejected_before}
  <p class="notice" data-tone="bad">This was rejected before: <Text value={question.rejected_before} /></p>
{/if}
{#if question.prompt}<p><Text value={question.prompt} /></p>{/if}
{#if question.data !== undefined && question.data !== null}<Code label="Data" json={question.data} />{/if}

<style>
  p {
    font-size: 15px;
    overflow-wrap: anywhere;
    white-space: pre-line;
  }
</style>
