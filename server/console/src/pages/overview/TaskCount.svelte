<!-- @component Counts the listed tasks. The namespace's own count, `total`, has a task for each part of a run too. -->
<script lang="ts">
  import { api, call, collect } from '../../api/client';
  import Stat from '../../components/Stat.svelte';
  import { count } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';

  let { total }: { total: number } = $props();

  const COUNTED = 1000;

  const path = { ns: route.ns };
  // A small namespace is counted again whenever its total changes. A full page would claim that more follow.
  const limit = $derived(Math.min(total + 1, COUNTED));
  const listed = new Live(
    (signal) =>
      collect(limit, (query) => call(api.GET('/v1/namespaces/{ns}/tasks', { params: { path, query }, signal })), 3),
    60_000,
  );
</script>

<Stat
  label="Tasks"
  hint={listed.value?.more ? `${count(total)} with parts of runs` : 'in this namespace'}
  value={listed.value?.items.length}
  atLeast={listed.value?.more}
  href={route.to(['tasks'])}
/>
