<!-- @component The tasks that have a trigger for an event's type, each with its run or the reason why it has none. -->
<script lang="ts">
  import { api, call, collect, type Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Prose from '../../components/Prose.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { REASONS } from '../../format/reasons';
  import { count } from '../../format/text';
  import { explanation } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';

  let { number }: { number: number } = $props();

  const MAX_MATCHES = 1000;

  const matches = new Live((signal) => {
    const path = { ns: route.ns, number };
    return collect(MAX_MATCHES, (query) =>
      call(api.GET('/v1/namespaces/{ns}/cloudevents/{number}/matches', { params: { path, query }, signal })),
    );
  });

  function stateOf({ run, run_state, state }: Schemas['EventMatch']): string {
    return run_state ?? state ?? (run ? 'fired' : 'no_run');
  }
</script>

<Loaded data={matches}>
  {#snippet children({ items, more })}
    {#if items.length}
      <ul class="stack tight" aria-label="Matches">
        {#each items as match, index (index)}
          {const { task, run, due_at, reason, detail } = $derived(match)}
          <li class="row">
            <a class="strong" href={route.to(['tasks', task])}><Text value={task} clip={36} /></a>
            <Badge state={stateOf(match)} />
            {#if run}<a class="mono" href={route.to(['runs', run])}>{run}</a>{/if}
            {#if due_at}<span>Due <Time at={due_at} /></span>{/if}
            {#if reason}<span>{REASONS[reason]}</span>{/if}
            {#if detail}<span class="muted"><Prose value={explanation(detail)} /></span>{/if}
          </li>
        {/each}
      </ul>
    {:else if !more}
      <p>No task has a trigger for this type.</p>
    {/if}
    <p class="muted">Deleted tasks, and steps that waited for the event, are not listed.</p>
    {#if more}<p class="muted">More tasks may match than these {count(items.length)}.</p>{/if}
  {/snippet}
</Loaded>

<style>
  ul {
    margin: 0;
    padding: 0;
  }
</style>
