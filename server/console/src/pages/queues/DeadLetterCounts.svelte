<!-- @component The number of a namespace's dead letters, and the queues that have them. -->
<script lang="ts">
  import { api, call } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Text from '../../components/Text.svelte';
  import { FAILURE_STATES } from '../../format/states';
  import { count, countOf } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { readLetters } from './letters';

  /** The API counts only a whole namespace, so each queue's dead letters are listed. */
  const COUNTED = 100;
  const MAX_QUEUES = 50;

  const path = { ns: route.ns };
  const data = new Live(async (signal) => {
    const { dead_letters: total = 0 } = await call(api.GET('/v1/namespaces/{ns}', { params: { path } }));
    if (!total) return { total, queues: [], isPartial: false };
    const page = await call(api.GET('/v1/namespaces/{ns}/queues', { params: { path } }));
    const lists = await Promise.all(
      [...new Set(['@http', ...page.items.slice(0, MAX_QUEUES).map(({ name }) => name)])].map(async (name) => ({
        name,
        ...(await readLetters({ ...path, name }, COUNTED, signal)),
      })),
    );
    return { total, queues: lists.filter(({ items }) => items.length), isPartial: page.items.length > MAX_QUEUES };
  }, 10_000);
</script>

{#if data.value?.total || data.error}
  <Card title="Dead letters" table>
    {#snippet actions()}{#if data.value}<span class="muted">{count(data.value.total)} in all</span>{/if}{/snippet}
    <Loaded {data}>
      {#snippet children({ total, queues, isPartial })}
        {const others = $derived(total - queues.reduce((sum, { items }) => sum + items.length, 0))}
        <table>
          <thead><tr><th>Queue</th><th class="number">Dead letters</th></tr></thead>
          <tbody>
            {#each queues as queue (queue.name)}
              <tr>
                <td><Text value={queue.name === '@http' ? 'Webhooks' : queue.name} clip={30} /></td>
                <td class="number">
                  <a href={route.to(['queues', queue.name], { tab: 'dead_letters' })}>{countOf(queue)}</a>
                </td>
              </tr>
            {/each}
            {#if others > 0}
              <tr>
                <td>Workflows and others, among the failed runs</td>
                <td class="number">
                  <a href={route.to(['runs'], { state: FAILURE_STATES.join() })}>
                    {isPartial || queues.some(({ more }) => more) ? 'Show' : count(others)}
                  </a>
                </td>
              </tr>
            {/if}
            {#if isPartial}
              <tr><td class="muted" colspan="2">Only the first {MAX_QUEUES} queues were searched.</td></tr>
            {/if}
          </tbody>
        </table>
      {/snippet}
    </Loaded>
  </Card>
{/if}
