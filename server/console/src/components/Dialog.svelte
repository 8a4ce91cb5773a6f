<!--
  @component A modal form, open for as long as it is rendered. `submit` returns a sentence to announce, and the dialog
  then closes. If it throws, the dialog stays and shows the error. Without `submit` it only informs.
-->
<script lang="ts">
  import type { Snippet } from 'svelte';

  import { refresh } from '../state/live.svelte';
  import { announce } from '../state/messages.svelte';
  import { session } from '../state/session.svelte';
  import Text from './Text.svelte';

  type Props = {
    title: string;
    action?: string;
    danger?: boolean;
    disabled?: boolean;
    submit?: () => Promise<string>;
    onclose: () => void;
    children: Snippet;
  };
  let { title, action, danger = false, disabled = false, submit, onclose, children }: Props = $props();

  const id = $props.id();
  let dialog = $state<HTMLDialogElement>();
  let isBusy = $state(false);
  let error = $state('');

  $effect(() => dialog?.showModal());

  async function onsubmit(event: SubmitEvent): Promise<void> {
    event.preventDefault();
    if (!submit || isBusy) return;
    [isBusy, error] = [true, ''];
    try {
      announce(await submit());
      dialog?.close();
    } catch (thrown) {
      session.observe(thrown);
      error = (thrown as Error).message;
    }
    isBusy = false;
    refresh();
  }
</script>

<dialog bind:this={dialog} aria-labelledby={id} {onclose}>
  <form class="stack" {onsubmit}>
    <h2 {id}><Text value={title} /></h2>
    {@render children()}
    {#if error}<p class="notice" data-tone="bad" role="alert"><Text value={error} /></p>{/if}
    <div class="row end">
      <button type="button" onclick={() => dialog?.close()}>Close</button>
      {#if submit}<button class={['primary', { danger }]} disabled={disabled || isBusy}>{action}</button>{/if}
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
