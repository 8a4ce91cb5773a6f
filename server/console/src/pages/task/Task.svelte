<script lang="ts">
  import { Pause, Play, Zap } from 'lucide';

  import { api, ApiError, call } from '../../api/client';
  import { describeTarget, describeTrigger } from '../../api/definition';
  import Card from '../../components/Card.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import Icon from '../../components/Icon.svelte';
  import Labels from '../../components/Labels.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import Tabs from '../../components/Tabs.svelte';
  import TaskBadge from '../../components/TaskBadge.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { plural } from '../../format/text';
  import { drafts } from '../../state/drafts.svelte';
  import { Live } from '../../state/live.svelte';
  import { act } from '../../state/messages.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import { DELETE, PAUSE, RESUME, type TaskAction } from '../tasks/actions';
  import Backfills from './Backfills.svelte';
  import Drafts from './Drafts.svelte';
  import Editor from './Editor.svelte';
  import TaskRuns from './TaskRuns.svelte';
  import Timeline from './Timeline.svelte';
  import Trigger from './Trigger.svelte';
  import Versions from './Versions.svelte';

  let { name }: { name: string } = $props();

  const path = $derived({ ns: route.ns, name });
  const data = new Live(() =>
    call(api.GET('/v1/namespaces/{ns}/tasks/{name}', { params: { path, query: { include: 'summary' } } })),
  );
  const isPaused = $derived(data.value?.state === 'paused');
  const pauses = new Live(
    async () => (isPaused ? call(api.GET('/v1/namespaces/{ns}/tasks/{name}/pauses', { params: { path } })) : undefined),
    10_000,
  );
  let dialog = $state<'trigger' | 'delete'>();

  async function send({ send, past }: TaskAction): Promise<string> {
    await send({ path });
    return `${past} ${name}.`;
  }

  async function remove(): Promise<string> {
    const result = await send(DELETE);
    route.go(route.to(['tasks']));
    return result;
  }
</script>

<PageHeader title={data.value?.name ?? name} parents={[{ name: 'Tasks', href: route.to(['tasks']) }]}>
  {#if data.value}<TaskBadge task={data.value} /><span class="row"><Labels labels={data.value.labels} /></span>{/if}
  {#snippet actions()}
    {#if data.value && session.may('write')}
      <button class="danger" onclick={() => (dialog = 'delete')}>Delete</button>
      {#if data.value.state !== 'finished'}
        <button onclick={() => act(() => send(isPaused ? RESUME : PAUSE))}>
          <Icon icon={isPaused ? Play : Pause} />{isPaused ? 'Resume' : 'Pause'}
        </button>
      {/if}
    {/if}
    {#if data.value && session.may('run')}
      <button class="primary" onclick={() => (dialog = 'trigger')}><Icon icon={Zap} />Trigger</button>
    {/if}
  {/snippet}
</PageHeader>

<Loaded {data}>
  {#snippet children(task)}
    {const pause = $derived(pauses.value?.items[0])}
    {#if task.problem}
      <p class="notice" data-tone="bad"><Text value={task.problem} /></p>
    {:else if isPaused && pause}
      <p class="notice" data-tone="warning">
        Paused by <Text value={pause.paused_by ?? 'an unknown caller'} />, <Time at={pause.paused_at} />. <Text
          value={pause.reason}
        />
      </p>
    {/if}
    {#if route.get('tab') !== 'definition'}<Drafts {name} />{/if}
    <Card title="Summary" hideTitle>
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
          <dd><Time isNext at={isPaused ? undefined : task.next?.due_at} /></dd>
        </div>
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
    <Tabs tabs={['timeline', 'runs', 'definition', 'versions', 'backfills']} />
    {#if route.get('tab') === 'runs'}
      <TaskRuns {path} />
    {:else if route.get('tab') === 'definition'}
      <Editor {name} {task} />
    {:else if route.get('tab') === 'versions'}
      <Versions {path} current={task.version} />
    {:else if route.get('tab') === 'backfills'}
      <Backfills {path} />
    {:else}
      <Timeline {path} {isPaused} hasTriggers={!!task.triggers?.length} />
    {/if}

    {#if dialog === 'trigger'}
      <Trigger {path} payload={task.payload} onclose={() => (dialog = undefined)} />
    {:else if dialog === 'delete'}
      <Dialog title="Delete {name}?" action="Delete" danger submit={remove} onclose={() => (dialog = undefined)}>
        <p>{DELETE.consequence}</p>
      </Dialog>
    {/if}
  {/snippet}
</Loaded>
{#if data.error instanceof ApiError && data.error.code === 'task_not_found' && drafts.get(route.ns, name)}
  <Editor {name} />
{/if}

<style>
  .facts {
    display: flex;
    flex-wrap: wrap;
    column-gap: 40px;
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
