<script lang="ts">
  import Empty from '../../components/Empty.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';

  const namespace = route.ns === 'default' ? '' : ` --namespace ${route.ns}`;
</script>

<Empty title="No tasks yet" command="campanile task create hello --every 1m --queue greetings{namespace}">
  A task says what to run, and when.
  {#if session.may('write')}
    <a href={route.to(['new-task'])}>Create the first task</a> here, or from a terminal:
  {:else}
    A token with the <code>write</code> permission can create one:
  {/if}
</Empty>
