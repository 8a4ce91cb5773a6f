<!-- @component The work of a finished run that is in doubt, and the undos that it owes. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Text from '../../components/Text.svelte';
  import { count } from '../../format/text';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Settle, { nameOf, type Work } from './Settle.svelte';

  let { run }: { run: Schemas['RunView'] } = $props();

  const pieces: Work[] = $derived.by(() => {
    // A step is settled in its workflow run or its function. A function's lost attempt may have no step to name.
    const isSettledByStep = run.durable ? run.unsettled?.length : run.steps || run.called_by;
    if (isSettledByStep || run.workflow || !run.in_doubt) return run.unsettled ?? [];
    const ids = run.parts ? {} : { work_id: run.work_id ?? run.occurrence_id, webhook_id: run.webhook_id };
    return [{ run: run.id, in_doubt: true, ...ids }];
  });
  let settling = $state.raw<Work>();
</script>

{#if pieces.length}
  <Card title="Unsettled work" table>
    {#snippet actions()}
      {#if run.in_doubt}<span class="muted">
          {count(run.in_doubt)} in doubt, which may have had an effect
        </span>{/if}
    {/snippet}
    <table>
      <thead><tr><th>Work</th><th class="wide-only">Work id</th><th>State</th></tr></thead>
      <tbody>
        {#each pieces as work, index (index)}
          <tr>
            <td>
              <a href={route.to(['runs', work.run], { step: work.step })}><Text value={nameOf(work)} clip={46} /></a>
              {#if work.run !== run.id}<span class="muted">in {work.run}</span>{/if}
            </td>
            <td class="mono wide-only">{work.webhook_id ?? work.work_id}</td>
            <td>
              <div class="row">
                <Badge state={work.in_doubt ? 'in_doubt' : 'undo_owed'} tone="warning" />
                {#if session.may('write')}<button class="small" onclick={() => (settling = work)}>Settle</button>{/if}
              </div>
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
  </Card>
{/if}
{#if settling}
  <Settle work={settling} isFanOut={!!run.parts} onclose={() => (settling = undefined)} />
{/if}
