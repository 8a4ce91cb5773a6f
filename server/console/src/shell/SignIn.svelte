<script lang="ts">
  import { api, call, type Schemas } from '../api/client';
  import Text from '../components/Text.svelte';
  import { session } from '../state/session.svelte';

  let token = $state('');
  let isBusy = false;
  let providers = $state.raw<Schemas['SignInProvider'][]>([]);
  const show = (error: Error): string => (session.signInError = error.message);

  call(api.GET('/v1/session:providers')).then(({ items }) => (providers = items), show);

  async function onsubmit(event: SubmitEvent): Promise<void> {
    event.preventDefault();
    if (isBusy) return;
    isBusy = true;
    await session.signIn(token.trim()).catch(show);
    isBusy = false;
  }
</script>

<svelte:head><title>Sign in · Campanile</title></svelte:head>

<main>
  <form class="stack" {onsubmit}>
    <img src="icon.svg" alt="" width="40" height="40" />
    <h1>Sign in to Campanile</h1>
    {#if session.signInError}<p class="notice" data-tone="bad" role="alert">
        <Text value={session.signInError} />
      </p>{/if}
    {#each providers as { name } (name)}
      <button type="button" class="primary" onclick={() => session.startSignIn(name).catch(show)}>
        Sign in with <Text value={name} clip={24} />
      </button>
    {/each}
    <label class="field">
      <span>Token</span>
      <!-- svelte-ignore a11y_autofocus -->
      <input type="password" autocomplete="current-password" required autofocus bind:value={token} />
    </label>
    <button class={{ primary: !providers.length }}>Sign in</button>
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
    overflow-wrap: anywhere;
  }

  button {
    justify-content: center;
  }
</style>
