<script lang="ts">
  import Text from '../components/Text.svelte';
  import { session } from '../state/session.svelte';

  let token = $state('');
  let error = $state('');

  function onsubmit(event: SubmitEvent): void {
    event.preventDefault();
    session.signIn(token.trim()).catch((thrown: Error) => (error = thrown.message));
  }
</script>

<svelte:head><title>Sign in · Campanile</title></svelte:head>

<main>
  <form class="stack" {onsubmit}>
    <img src="icon.svg" alt="" width="40" height="40" />
    <h1>Sign in to Campanile</h1>
    <label class="field">
      <span>Token</span>
      <!-- svelte-ignore a11y_autofocus -->
      <input type="password" autocomplete="current-password" required autofocus bind:value={token} />
    </label>
    {#if error}<p class="notice" data-tone="bad" role="alert"><Text value={error} /></p>{/if}
    <button class="primary">Sign in</button>
    <p class="muted">
      The first token is in the file <code>admin.token</code> that <code>campanile init</code> wrote. An administrator can
      create more.
    </p>
  </form>
</main>

<style>
  main {
    display: grid;
    min-height: 100dvh;
    padding: 16px;
    place-items: center;
  }

  form {
    width: min(400px, 100%);
    padding: 28px;
    border: 1px solid var(--border);
    border-radius: 14px;
    background: var(--surface);
  }

  button {
    justify-content: center;
  }
</style>
