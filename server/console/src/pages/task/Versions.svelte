<script lang="ts">
  import { api, call, type NamePath } from '../../api/client';
  import { definitionOf } from '../../api/definition';
  import Card from '../../components/Card.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Differences from './Differences.svelte';

  let { path, current }: { path: NamePath; current: number } = $props();

  const versions = new Live(() => call(api.GET('/v1/namespaces/{ns}/tasks/{name}/versions', { params: { path } })));
  const selected = $derived(Number(route.get('version')) || current);
  const previous = $derived(versions.value?.items.find(({ version }) => version < selected)?.version);
  const read = (version: number): Promise<object> =>
    call(
      api.GET('/v1/namespaces/{ns}/tasks/{name}/versions/{version}', { params: { path: { ...path, version } } }),
    ).then(definitionOf);
  const change = new Live(() => Promise.all([previous ? read(previous) : {}, read(selected)]), 60_000);

  /** The version to restore, and the current version when the user saw the differences. */
  let rollback = $state.raw<{ version: number; from: number; definitions: Promise<[object, object]> }>();

  async function submit(version: number, from: number): Promise<string> {
    const params = { path, header: { 'If-Match': `"${from}"` } };
    const written = await call(api.POST('/v1/namespaces/{ns}/tasks/{name}/rollback', { params, body: { version } }));
    route.set({ version: undefined });
    return written.change === 'unchanged'
      ? 'The task already has this definition.'
      : `Restored version ${version} as version ${written.version}.`;
  }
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
        <button
          class="small"
          onclick={() =>
            (rollback = {
              version: selected,
              from: current,
              definitions: Promise.all([read(current), read(selected)]),
            })}
        >
          Roll back to version {selected}
        </button>
      {/if}
    {/snippet}
    <Loaded data={change}>
      {#snippet children([before, after])}<Differences {before} {after} />{/snippet}
    </Loaded>
  </Card>
</div>

{#if rollback}
  {const { version, from, definitions } = $derived(rollback)}
  <Dialog
    title="Roll back to version {version}?"
    action="Roll back"
    submit={() => submit(version, from)}
    onclose={() => (rollback = undefined)}
  >
    <p>This writes a new version, with these changes:</p>
    {#await definitions then [before, after]}
      <Differences {before} {after} />
    {:catch error}
      <p class="notice" data-tone="bad"><Text value={error.message} /></p>
    {/await}
  </Dialog>
{/if}
