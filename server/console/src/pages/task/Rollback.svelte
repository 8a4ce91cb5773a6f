<!-- @component Shows what restoring `version` would do to the version `from`, and does that or nothing. -->
<script lang="ts">
  import { untrack } from 'svelte';

  import { api, call, type NamePath, type Schemas } from '../../api/client';
  import { readVersion, SET_LABEL } from '../../api/definition';
  import Dialog from '../../components/Dialog.svelte';
  import Prose from '../../components/Prose.svelte';
  import { valueAt, withValue } from '../../format/json';
  import { route } from '../../state/route.svelte';
  import type { Answer } from '../../state/writes.svelte';
  import Differences from './Differences.svelte';
  import Warnings from './Warnings.svelte';

  type Props = { path: NamePath; version: number; from: number; onclose: () => void };
  let { path, version, from, onclose }: Props = $props();

  function send(dry_run?: true): Promise<Schemas['TaskWritten']> {
    const params = { path, query: { dry_run }, header: { 'If-Match': `"${from}"` } };
    return call(api.POST('/v1/namespaces/{ns}/tasks/{name}/rollback', { params, body: { version } }));
  }

  const preview = untrack(() => Promise.all([readVersion(path, from), readVersion(path, version), send(true)]));
  let isShown = $state(false);
  preview.then(
    () => (isShown = true),
    () => undefined,
  );

  /** A rollback leaves the task in its set. */
  function inSameSet(before: object, after: object): object {
    const label = ['labels', SET_LABEL];
    const set = valueAt(before, label);
    return set === valueAt(after, label) ? after : (withValue(after, label, set) as object);
  }

  async function submit(): Promise<Answer> {
    const restored = version;
    const page = route.path;
    const { change, warnings, version: written } = await send();
    if (route.path === page) route.set({ version: undefined });
    if (change === 'unchanged') return { done: 'The task already has this definition.', warnings };
    return { done: `Restored version ${restored} as version ${written}.`, warnings };
  }
</script>

<Dialog title="Roll back to version {version}?" action="Roll back" disabled={!isShown} {submit} {onclose}>
  {#await preview}
    <p class="muted" aria-busy="true">Loading…</p>
  {:then [before, after, { change, state, warnings }]}
    <Warnings {warnings} />
    {#if state === 'finished'}<p class="notice" data-tone="warning">This version has no occurrence left.</p>{/if}
    {#if change === 'unchanged'}
      <p>The task already has this definition.</p>
    {:else}
      <p>This writes a new version, with these changes:</p>
      <Differences {before} after={inSameSet(before, after)} />
    {/if}
  {:catch error}
    <p class="notice" data-tone="bad" role="alert"><Prose value={error.message} /></p>
  {/await}
</Dialog>
