<script lang="ts">
  import { Zap } from 'lucide';

  import { api, ApiError, call } from '../../api/client';
  import Icon from '../../components/Icon.svelte';
  import Labels from '../../components/Labels.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import Tabs from '../../components/Tabs.svelte';
  import TaskBadge from '../../components/TaskBadge.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { drafts } from '../../state/drafts.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Backfills from './Backfills.svelte';
  import Delete from './Delete.svelte';
  import Drafts from './Drafts.svelte';
  import Editor from './Editor.svelte';
  import OpenBreakers from './OpenBreakers.svelte';
  import Pause from './Pause.svelte';
  import Summary from './Summary.svelte';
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
</script>

<PageHeader title={data.value?.name ?? name} parents={[{ name: 'Tasks', href: route.to(['tasks']) }]}>
  {#if data.value}<TaskBadge task={data.value} /><span class="row"><Labels labels={data.value.labels} /></span>{/if}
  {#snippet actions()}
    {#if data.value && session.may('write')}
      <button class="danger" onclick={() => (dialog = 'delete')}>Delete</button>
      {#if data.value.state !== 'finished'}<Pause {path} {isPaused} />{/if}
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
    {#if task.breaker}<OpenBreakers {path} />{/if}
    {#if route.get('tab') !== 'definition'}<Drafts {name} />{/if}
    <Summary {task} />
    <Tabs tabs={['timeline', 'runs', 'definition', 'versions', 'backfills']} />
    {#if route.get('tab') === 'runs'}
      <TaskRuns {path} />
    {:else if route.get('tab') === 'definition'}
      <Editor {name} {task} />
    {:else if route.get('tab') === 'versions'}
      <Versions {path} {task} />
    {:else if route.get('tab') === 'backfills'}
      <Backfills {path} createdAt={task.created_at} />
    {:else}
      <Timeline {path} {task} />
    {/if}

    {#if dialog === 'trigger'}
      <Trigger {path} {task} onclose={() => (dialog = undefined)} />
    {:else if dialog === 'delete'}
      <Delete {path} {task} onclose={() => (dialog = undefined)} />
    {/if}
  {/snippet}
</Loaded>
{#if data.error instanceof ApiError && data.error.code === 'task_not_found' && drafts.get(route.ns, name)}
  <Editor {name} />
{/if}
