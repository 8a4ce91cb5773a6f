<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Labels from '../../components/Labels.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { isBeforeDue, progressOf } from '../../format/runs';
  import { duration, firstStart, runDuration, runWait } from '../../format/time';
  import { route } from '../../state/route.svelte';

  let { run }: { run: Schemas['RunView'] } = $props();

  const ORIGINS = { schedule: 'Scheduled', manual: 'Triggered', event: 'Triggered by an event' };

  const wasDelayed = $derived(run.delayed || !!run.submitted_at);
  const progress = $derived(progressOf(run));
  const wait = $derived(runWait(run));
  const started = $derived(firstStart(run));
  const related = $derived(
    Object.entries({
      'Retry of': [run.retry_of],
      'Retried as': [run.retried_as],
      'Caused by': [run.caused_by],
      'Followed by': run.followed_by ?? [],
      'Replaced by': [run.replaced_by],
      'Part of': [run.part?.of],
    }).filter(([, ids]) => ids[0]),
  );
</script>

<Card title="Summary" hideTitle>
  <dl class="facts">
    <div>
      <dt>{run.backfill ? 'Backfill of' : wasDelayed ? 'Due' : ORIGINS[run.origin]}</dt>
      <dd><Time at={wasDelayed ? run.due_at : run.scheduled_at} /></dd>
    </div>
    {#if run.origin === 'schedule'}
      <div>
        <dt>Lateness</dt>
        <dd>{duration(Date.parse(run.fired_at) - Date.parse(run.due_at))}</dd>
      </div>
    {/if}
    {#if wait !== undefined}
      <div>
        <dt>Waited</dt>
        <dd>{duration(wait)}</dd>
      </div>
    {/if}
    {#if started}
      <div>
        <dt>Started</dt>
        <dd><Time at={started} /></dd>
      </div>
    {/if}
    {#if wasDelayed}
      <div>
        <dt>Submitted</dt>
        <dd><Time at={run.submitted_at ?? run.fired_at} /></dd>
      </div>
    {/if}
    {#if !isBeforeDue(run)}
      <div>
        <dt>Duration</dt>
        <dd>{duration(runDuration(run))}</dd>
      </div>
    {/if}
    {#if run.finished_at}<div>
        <dt>Ended</dt>
        <dd><Time at={run.finished_at} /></dd>
      </div>{/if}
    {#if run.workflow}
      <div>
        <dt>Step</dt>
        <dd>
          <a href={route.to(['runs', run.workflow.run], { step: run.workflow.step })}>
            <Text value={run.workflow.step} />
          </a>
        </dd>
      </div>
    {:else if run.task}
      <div>
        <dt>Definition</dt>
        <dd>
          <a href={route.to(['tasks', run.task], { tab: 'versions', version: run.version })}>Version {run.version}</a>
        </dd>
      </div>
    {/if}
    {#if run.called_by}
      {const { run: caller, step } = $derived(run.called_by)}
      <div>
        <dt>Called by</dt>
        <dd><a href={route.to(['runs', caller], { step })}>{caller}, step <Text value={step} /></a></dd>
      </div>
    {/if}
    {#if run.queue}<div>
        <dt>Queue</dt>
        <dd><a href={route.to(['queues', run.queue])}><Text value={run.queue} /></a></dd>
      </div>{/if}
    {#if run.worker}<div>
        <dt>Worker</dt>
        <dd><Text value={run.worker} /></dd>
      </div>{/if}
    {#if run.node}<div>
        <dt>Node</dt>
        <dd>{run.node}</dd>
      </div>{/if}
    {#if run.webhook_id ?? run.work_id}<div>
        <dt>{run.webhook_id ? 'Webhook id' : 'Work id'}</dt>
        <dd class="mono">{run.webhook_id ?? run.work_id}</dd>
      </div>{/if}
    {#if run.priority}<div>
        <dt>Priority</dt>
        <dd>{run.priority}</dd>
      </div>{/if}
    {#if progress}
      <div>
        <dt>Progress</dt>
        <dd>{progress}<progress aria-label="Progress" value={run.progress}></progress></dd>
      </div>
    {/if}
    {#each related as [name, ids] (name)}
      <div>
        <dt>{name}</dt>
        <dd class="row">
          {#each ids as id (id)}<a class="mono" href={route.to(['runs', id ?? ''])}>{id}</a>{/each}
        </dd>
      </div>
    {/each}
    {#if Object.keys(run.labels ?? {}).length}
      <div class="whole">
        <dt>Labels</dt>
        <dd class="row"><Labels labels={run.labels} of="runs" /></dd>
      </div>
    {/if}
  </dl>
</Card>
