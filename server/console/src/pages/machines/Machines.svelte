<script lang="ts">
  import { api, call, collect, type Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Empty from '../../components/Empty.svelte';
  import Filter from '../../components/Filter.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import More, { rowCount } from '../../components/More.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import RunStrip from '../../components/RunStrip.svelte';
  import Text from '../../components/Text.svelte';
  import WorkerTable from '../../components/WorkerTable.svelte';
  import { count, plural, sentenceCase } from '../../format/text';
  import { workerState } from '../../format/workers';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import Programs from './Programs.svelte';

  type Worker = Schemas['WorkerView'];

  const MAX_WORKERS = 10_000;
  /** In the order of the list. */
  const STATES = ['lost', 'weak', 'alive', 'signed_off'];
  const NAMES = new Intl.Collator('en', { numeric: true });

  const path = { ns: route.ns };
  const workers = new Live(
    (signal) =>
      collect(MAX_WORKERS, (query) =>
        call(api.GET('/v1/namespaces/{ns}/workers', { params: { path, query }, signal })),
      ),
    5000,
  );
  const search = $derived(route.get('search').trim().toLowerCase());
  const machines = $derived(workers.value?.items.filter(({ machine }) => machine) ?? []);
  const found = $derived(machines.filter(matches).sort((a, b) => rank(a) - rank(b) || NAMES.compare(a.name, b.name)));
  const shown = $derived(inState(route.get('state')));
  const choices = $derived(
    Object.fromEntries(
      ['', ...STATES].map((state) => [state, `${sentenceCase(state || 'all')} ${count(inState(state).length)}`]),
    ),
  );

  function matches({ name, queues = [], machine }: Worker): boolean {
    return [name, ...queues, ...(machine?.tasks ?? [])].some((text) => text.toLowerCase().includes(search));
  }

  /** A link to `web-1` also finds `web-10`, so the exact name comes first. */
  function rank(worker: Worker): number {
    return worker.name.toLowerCase() === search ? -1 : STATES.indexOf(workerState(worker));
  }

  function inState(state: string): Worker[] {
    return found.filter((worker) => !state || workerState(worker) === state);
  }
</script>

<PageHeader title="Machines" />

<div class="row" role="search">
  <Filter label="Search by name, queue or task" name="search" grow />
  <Choice label="State" name="state" {choices} />
</div>

{#if workers.value?.more}
  <p class="notice" data-tone="warning">
    Only the first {plural(workers.value.items.length, 'worker')} were read, so machines may be missing.
    <code>campanile worker list</code> has all.
  </p>
{/if}

<Card title="Machines" hideTitle table>
  <Loaded data={workers}>
    {#if shown.length}
      <WorkerTable workers={shown.slice(0, rowCount())}>
        {#snippet headers()}<th>Running</th><th>Last runs</th><th>Tasks</th>{/snippet}
        {#snippet cells({ state, capacity, busy, machine })}
          {#if machine}
            <td class="nowrap">
              {#if state === 'lost'}
                –
              {:else}
                {machine.running}{capacity ? ` of ${capacity}` : ''}
                {#if busy}<div class="muted"><Text value={busy} clip={24} /></div>{/if}
              {/if}
            </td>
            <td><RunStrip runs={machine.last_runs} /></td>
            <td><Programs {machine} /></td>
          {/if}
        {/snippet}
      </WorkerTable>
      <More list={{ more: shown.length > rowCount() }} />
    {:else if machines.length}
      <Empty title="No machines match" />
    {:else}
      <Empty title="No machines yet" command="campanile worker run --queue web-1 --programs programs.yaml">
        Other workers are listed with the queues. A machine appears when its agent starts:
      </Empty>
    {/if}
  </Loaded>
</Card>
