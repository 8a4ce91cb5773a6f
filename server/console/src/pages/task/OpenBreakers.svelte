<!-- @component Says if a circuit breaker holds a task's runs. Only a run can tell, and held runs become the oldest. -->
<script lang="ts">
  import { api, call, type NamePath } from '../../api/client';
  import Prose from '../../components/Prose.svelte';
  import Time from '../../components/Time.svelte';
  import { explanation } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';

  let { path }: { path: NamePath } = $props();

  const RUNS_READ = 1000;
  const RUNS_ASKED = 5;

  const held = new Live(async (signal) => {
    const { ns, name } = path;
    const query = { task: name, state: 'pending,retrying', delayed: false, limit: RUNS_READ };
    const { items } = await call(api.GET('/v1/namespaces/{ns}/runs', { params: { path: { ns }, query }, signal }));
    const reasons = await Promise.all(
      items.slice(-RUNS_ASKED).map(async ({ id }) => {
        const why = await call(api.GET('/v1/namespaces/{ns}/runs/{id}/why', { params: { path: { ns, id } }, signal }));
        return { ...why, id };
      }),
    );
    // The runs of one key have the same explanation.
    return new Map(reasons.filter(({ why }) => why === 'breaker_open').map((reason) => [reason.detail, reason]));
  }, 5000);
</script>

{#each held.value ?? [] as [detail, { id, until }] (detail)}
  <p class="notice" data-tone="warning">
    <Prose value={explanation(detail)} />.
    {#if until}Next try: <Time isNext at={until} />.{/if}
    <a href={route.to(['runs', id])}>Open a held run</a>
  </p>
{/each}
