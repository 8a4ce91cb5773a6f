<script lang="ts">
  import { theme } from '../state/preferences.svelte';
  import { session } from '../state/session.svelte';
  import Messages from './Messages.svelte';
  import Shell from './Shell.svelte';
  import SignIn from './SignIn.svelte';

  $effect.pre(() => {
    document.documentElement.dataset.theme = theme.value;
  });
</script>

{#if session.needsSignIn}
  <SignIn />
{:else}
  <Shell />
{/if}
<Messages />
