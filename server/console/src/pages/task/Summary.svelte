<!-- @component The main facts of a task. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import { calendarsOf, describeBreaker, describeTarget, describeTrigger } from '../../api/definition';
  import Card from '../../components/Card.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { plural } from '../../format/text';
  import { parseDuration } from '../../format/time';
  import { route } from '../../state/route.svelte';

  let { task }: { task: Schemas['TaskView'] } = $props();

  const calendars = $derived(new Set(task.schedules?.flatMap(calendarsOf)));
</script>

<Card title="Summary" hideTitle>
  {#if task.description}<p class="description"><Text value={task.description} /></p>{/if}
  <dl class="facts">
    <div class="long">
      <dt>Schedule</dt>
      <dd>
        <Text value={task.status?.schedules?.join('; ') ?? (task.triggers?.length ? 'none' : 'when triggered')} />
      </dd>
    </div>
    <div class="long">
      <dt>Target</dt>
      <dd class="target"><Text value={describeTarget(task.target)} /></dd>
    </div>
    <div>
      <dt>Next run</dt>
      <dd><Time isNext at={task.state === 'paused' ? undefined : task.next?.due_at} /></dd>
    </div>
    {#if parseDuration(task.jitter ?? '')}
      <div>
        <dt>Jitter</dt>
        <dd>up to {task.jitter}</dd>
      </div>
    {/if}
    {#if task.start_at}
      <div>
        <dt>Start</dt>
        <dd><Time at={task.start_at} /></dd>
      </div>
    {/if}
    {#if task.end_at}
      <div>
        <dt>End</dt>
        <dd><Time at={task.end_at} /></dd>
      </div>
    {/if}
    {#if typeof task.remaining_fires === 'number'}
      <div>
        <dt>Remaining</dt>
        <dd>{plural(task.remaining_fires, 'run')}</dd>
      </div>
    {/if}
    <div>
      <dt>Last success</dt>
      <dd><Time at={task.status?.last_success} /></dd>
    </div>
    {#if task.status?.consecutive_failures}
      <div>
        <dt>In a row</dt>
        <dd>
          <a data-tone="bad" class="toned" href={route.to(route.page, { tab: 'runs' })}>
            {plural(task.status.consecutive_failures, 'failure')}
          </a>
        </dd>
      </div>
    {/if}
    <div>
      <dt>Version</dt>
      <dd>{task.version}, written <Time at={task.updated_at} /></dd>
    </div>
    {#if calendars.size}
      <div class="long">
        <dt>Calendars</dt>
        <dd class="row">
          {#each calendars as name (name)}<a href={route.to(['calendars', name])}><Text value={name} /></a>{/each}
        </dd>
      </div>
    {/if}
    {#if task.breaker}
      <div class="long">
        <dt>Circuit breaker</dt>
        <dd><Text value={describeBreaker(task.breaker)} /></dd>
      </div>
    {/if}
    {#if task.durable}
      <div class="whole">
        <dt>Durable function</dt>
        <dd class="row">
          May call
          {#each task.durable.calls ?? [] as called, index (index)}
            <a href={route.to(['tasks', called])}><Text value={called} /></a>
          {:else}
            no task
          {/each}
        </dd>
      </div>
    {/if}
    {#if task.triggers?.length}
      <div class="whole">
        <dt>Triggers</dt>
        {#each task.triggers as trigger, index (index)}
          <dd>
            <a href={route.to(['events'], { type: trigger.event.type })}>
              <Text value={describeTrigger(trigger)} />
            </a>
          </dd>
        {/each}
      </div>
    {/if}
  </dl>
</Card>

<style>
  .facts {
    display: flex;
    flex-wrap: wrap;
    column-gap: 40px;
  }

  .description {
    white-space: pre-wrap;
  }

  .long {
    max-width: 64ch;
  }

  .whole {
    width: 100%;
  }

  /* A command may be a whole script. The definition has all of it. */
  .target {
    display: -webkit-box;
    overflow: hidden;
    -webkit-box-orient: vertical;
    -webkit-line-clamp: 3;
    line-clamp: 3;
  }
</style>
