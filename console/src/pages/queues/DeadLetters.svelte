<script lang="ts">
  import { SvelteSet } from 'svelte/reactivity';

  import { api, call, collect, type NamePath, type Page, type Schemas } from '../../api/client';
  import Bulk from '../../components/Bulk.svelte';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { count } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';

  let { path }: { path: NamePath } = $props();

  const MAX_AT_ONCE = 10_000;
  const ACTIONS = [
    {
      route: 'purge',
      requires: 'operate',
      verb: 'Purge',
      past: 'Purged',
      consequence: 'The runs are no longer listed here, and cannot be replayed.',
    },
    {
      route: 'replay',
      requires: 'run',
      verb: 'Replay',
      past: 'Replayed',
      consequence: 'Each starts a new run with the same payload, and leaves this list.',
    },
  ] as const;
  type Action = (typeof ACTIONS)[number];

  const read = (query: { limit: number }): Promise<Page<Schemas['RunView']>> =>
    call(api.GET('/v1/namespaces/{ns}/queues/{name}/dead', { params: { path, query } }));
  const letters = new Live(() => collect(rowCount(), read));
  const allowed = ACTIONS.filter(({ requires }) => session.may(requires));
  const checked = new SvelteSet<string>();
  const selected = $derived(letters.value?.items.map(({ id }) => id).filter((id) => checked.has(id)) ?? []);
  let bulk = $state.raw<{ action: Action; runs: string[] }>();

  async function findAll(): Promise<string[]> {
    return (await collect(MAX_AT_ONCE, read)).items.map(({ id }) => id);
  }

  async function apply({ route }: Action, id: string): Promise<void> {
    const { runs } = await call(
      api.POST(`/v1/namespaces/{ns}/queues/{name}/dead/${route}`, { params: { path }, body: { runs: [id] } }),
    );
    if (runs[0]?.code) throw new Error(runs[0].code);
  }
</script>

<Card title="Dead letters" table>
  {#snippet actions()}
    {#each letters.value?.items.length ? allowed : [] as action (action.verb)}
      <button
        class={['small', { danger: action.route === 'purge' }]}
        onclick={() => (bulk = { action, runs: selected })}
      >
        {action.verb}
        {selected.length ? `${count(selected.length)} selected` : 'all'}
      </button>
    {/each}
  {/snippet}
  <Loaded data={letters}>
    {#snippet children(list)}
      {#if list.items.length}
        <table>
          <thead><tr><th>Run</th><th>Task</th><th>Failed</th><th>Error</th></tr></thead>
          <tbody>
            {#each list.items as { id, task, finished_at, attempts } (id)}
              <tr>
                <td>
                  <span class="run">
                    {#if allowed.length}
                      <input
                        type="checkbox"
                        aria-label="Select {id}"
                        checked={checked.has(id)}
                        onchange={() => checked.delete(id) || checked.add(id)}
                      />
                    {/if}
                    <a class="mono" href={route.to(['runs', id])}>{id}</a>
                  </span>
                </td>
                <td>
                  {#if task}<a href={route.to(['tasks', task])}><Text value={task} clip={30} /></a>{/if}
                </td>
                <td><Time at={finished_at} /></td>
                <td class="muted"><Text value={attempts.at(-1)?.error} clip={56} /></td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else}
        <Empty title="No dead letters">A run that fails for good is kept here, so that it can be replayed.</Empty>
      {/if}
      <More {list} />
    {/snippet}
  </Loaded>
</Card>

{#if bulk}
  {const { action, runs } = $derived(bulk)}
  <Bulk
    noun="dead letter"
    verb={action.verb}
    past={action.past}
    consequence={action.consequence}
    danger={action.route === 'purge'}
    find={async () => (runs.length ? runs : findAll())}
    apply={(id) => apply(action, id)}
    onclose={() => (bulk = undefined)}
  />
{/if}

<style>
  .run {
    display: flex;
    align-items: center;
    gap: 12px;
  }
</style>
