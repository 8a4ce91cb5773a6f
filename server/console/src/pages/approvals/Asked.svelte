<!-- @component The prompt and the data of a step that takes a signal. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Code from '../../components/Code.svelte';
  import Text from '../../components/Text.svelte';

  let { question }: { question: Partial<Schemas['ApprovalView']> } = $props();
</script>

{#if question.rejected_before}
  <p class="notice" data-tone="bad">This was rejected before: <Text value={question.rejected_before} /></p>
{/if}
{#if question.failure}
  <p class="notice" data-tone="bad">The run will fail whatever you answer: <Text value={question.failure} /></p>
{/if}
{#if question.prompt}<p><Text value={question.prompt} /></p>{/if}
{#if question.data !== undefined && question.data !== null}<Code label="Data" json={question.data} />{/if}
{#each question.stale ?? [] as { step, input }, index (index)}
  <p class="notice" data-tone="warning">The result of <Text value={step} /> was made from another input.</p>
  {#if input !== undefined}<Code label="Earlier input" json={input} />{/if}
{/each}

<style>
  p {
    font-size: 15px;
    overflow-wrap: anywhere;
    white-space: pre-line;
  }
</style>
