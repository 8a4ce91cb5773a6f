<script lang="ts">
  import { api, call, type NamePath, type Schemas } from '../../api/client';
  import { readVersion } from '../../api/definition';
  import Card from '../../components/Card.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import { byId } from '../tasks/actions';
  import Differences from './Differences.svelte';
  import Rollback from './Rollback.svelte';

  let { path, task }: { path: NamePath; task: Schemas['TaskView'] } = $props();

  const current = $derived(task.version);

  const versions = new Live(() => call(api.GET('/v1/namespaces/{ns}/tasks/{name}/versions', { params: { path } })));
  const selected = $derived(Number(route.get('version')) || current);
  const previous = $derived(versions.value?.items.find(({ version }) => version < selected)?.version);
  const change = new Live(
    () => Promise.all([previous ? readVersion(path, previous) : {}, readVersion(path, selected)]),
    60_000,
  );

  /** The version to restore, and the task and its version when the user asked. */
  let rollback = $state.raw<{ path: NamePath; version: number; from: number }>();
</script>

<div class="columns">
  <Card title="Versions" table>
    <Loaded data={versions}>
      {#snippet children({ items })}
        <table>
          <thead><tr><th>Version</th><th>Written</th><th>By</th><th>Why</th></tr></thead>
          <tbody>
            {#each items as { version, at, by, reason, rollback_of } (version)}
              <tr class={{ selected: version === selected }}>
                <td>
                  <a class="strong nowrap" href={route.with({ version })} aria-current={version === selected}>
                    Version {version}
                  </a>
                </td>
                <td><Time {at} /></td>
                <td><Text value={by} clip={20} /></td>
                <td class="muted">
                  <Text value={reason ?? (rollback_of ? `rollback to ${rollback_of}` : '')} clip={24} />
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
      {/snippet}
    </Loaded>
  </Card>
  <Card title={previous ? `Changes from version ${previous} to ${selected}` : `Version ${selected}`}>
    {#snippet actions()}
      {#if selected !== current && session.may('write')}
        <button class="small" onclick={() => (rollback = { path: byId(task), version: selected, from: current })}>
          Roll back to version {selected}
        </button>
      {/if}
    {/snippet}
    <Loaded data={change}>
      {#snippet children([before, after])}<Differences {before} {after} />{/snippet}
    </Loaded>
  </Card>
</div>

{#if rollback}<Rollback {...rollback} onclose={() => (rollback = undefined)} />{/if}
