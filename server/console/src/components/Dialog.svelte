<!--
  @component A modal form, open for as long as it is rendered. It closes once `submit` has made its write. After a
  failure it stays, with its input and the reason. Without `submit` it only informs.
-->
<script lang="ts">
  import type { Snippet } from 'svelte';

  import { announce } from '../state/messages.svelte';
  import { Writer, type Write } from '../state/writes.svelte';
  import Text from './Text.svelte';

  type Props = {
    title: string;
    action?: string;
    danger?: boolean;
    disabled?: boolean;
    submit?: Write;
    onclose: () => void;
    children: Snippet;
  };
  let { title, action, danger = false, disabled = false, submit, onclose, children }: Props = $props();

  const id = $props.id();
  const writer = new Writer();
  let dialog = $state<HTMLDialogElement>();
  let error = $state('');

  $effect(() => dialog?.showModal());

  function fail(reason: string): void {
    if (dialog?.open) error = reason;
    else announce(reason, 'bad');
  }

  async function onsubmit(event: SubmitEvent): Promise<void> {
    event.preventDefault();
    error = '';
    if (submit && (await writer.send(submit, fail))) dialog?.close();
  }

  /** The second click of a double click was meant for the button that opened the dialog, or repeats the first. */
  function ignoreSecondClick(event: MouseEvent): void {
    if (event.detail > 1) event.preventDefault();
  }
</script>

<dialog bind:this={dialog} aria-labelledby={id} {onclose}>
  <form class="stack" {onsubmit}>
    <h2 {id}><Text value={title} /></h2>
    {@render children()}
    {#if error}
      <p class="notice" data-tone="bad" role="alert" {@attach (notice) => notice.scrollIntoView({ block: 'nearest' })}>
        <Text value={error} />
      </p>
    {/if}
    <div class="row end">
      <button type="button" onclick={() => dialog?.close()}>Close</button>
      {#if submit}
        <button
          class={['primary', { danger }]}
          {disabled}
          aria-disabled={writer.isBusy || undefined}
          onclick={ignoreSecondClick}
        >
          {action}
        </button>
      {/if}
    </div>
  </form>
</dialog>

<style>
  dialog {
    width: min(560px, 100vw - 24px);
    max-width: none;
    padding: 20px;
    border: 1px solid var(--border);
    border-radius: 14px;
    background: var(--surface);
    color: var(--text);
    box-shadow: var(--shadow);
    font-weight: 400;
    overflow-wrap: anywhere;
    text-align: start;
    white-space: normal;
  }

  dialog::backdrop {
    background: #0b0d1280;
  }

  h2 {
    font-size: 17px;
  }
</style>
