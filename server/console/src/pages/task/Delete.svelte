<script lang="ts">
  import { untrack } from 'svelte';

  import { type NamePath, type Schemas } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import Prose from '../../components/Prose.svelte';
  import { route } from '../../state/route.svelte';
  import type { Answer } from '../../state/writes.svelte';
  import { DELETE, deleteTask } from '../tasks/actions';

  let { path, task, onclose }: { path: NamePath; task: Schemas['TaskView']; onclose: () => void } = $props();

  const opened = untrack(() => task);
  let cancelsRuns = $state(false);

  async function submit(): Promise<Answer> {
    const page = route.path;
    const { warnings } = await deleteTask(opened, cancelsRuns ? 'cancel' : 'keep');
    if (route.path === page) route.go(route.to(['tasks']));
    return { done: `Deleted ${opened.name}.`, warnings };
  }
</script>

<Dialog title="Delete {path.name}?" action="Delete" danger {submit} {onclose}>
  <p>{DELETE.consequence}</p>
  {#if task.status?.needed_for}
    <p class="notice" data-tone="warning">
      The task is still needed for <Prose value={task.status.needed_for} />. To delete it, cancel its runs too.
    </p>
  {/if}
  <label class="check"><input type="checkbox" bind:checked={cancelsRuns} />Cancel its unfinished runs</label>
  {#if cancelsRuns}<p class="muted">This also discards its dead letters, and events that have not fired it.</p>{/if}
</Dialog>
