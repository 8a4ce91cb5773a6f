<!-- @component Sets the `task` parameter of the URL. The API matches whole names, so it suggests some. -->
<script lang="ts">
  import { api, call } from '../api/client';
  import { Live } from '../state/live.svelte';
  import { route } from '../state/route.svelte';
  import Filter from './Filter.svelte';

  const id = $props.id();
  const search = $derived(route.get('task').trim() || undefined);
  const tasks = new Live((signal) => {
    const params = { path: { ns: route.ns }, query: { search, limit: 20 } };
    return call(api.GET('/v1/namespaces/{ns}/tasks', { params, signal }));
  }, 3_600_000);
</script>

<Filter label="Task" name="task" placeholder="Task name" list={id} />
<datalist {id}>
  {#each tasks.value?.items ?? [] as task (task.id)}<option value={task.name}></option>{/each}
</datalist>
