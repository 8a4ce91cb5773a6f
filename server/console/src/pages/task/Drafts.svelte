<!-- @component Links to the unsaved edits of all tasks, or of the task with this `name`. -->
<script lang="ts">
  import Text from '../../components/Text.svelte';
  import { drafts } from '../../state/drafts.svelte';
  import { route } from '../../state/route.svelte';

  let { name }: { name?: string } = $props();

  const shown = $derived(drafts.all.filter(({ ns, task }) => !name || (ns === route.ns && task === name)));
</script>

{#each shown as { ns, task } (`${ns} ${task}`)}
  <p class="notice" data-tone="active">
    You have
    <a href={task ? route.to(['tasks', task], { tab: 'definition' }, ns) : route.to(['new-task'], {}, ns)}>
      unsaved changes
    </a>
    to <Text value={task || 'a new task'} />{ns === route.ns ? '' : ` in the namespace ${ns}`}.
  </p>
{/each}
