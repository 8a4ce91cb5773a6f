<!-- @component Lists what a namespace contains, and deletes it with no more than that. -->
<script lang="ts">
  import { api, call } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import Text from '../../components/Text.svelte';
  import { count, sentenceCase } from '../../format/text';

  let { ns, onclose }: { ns: string; onclose: () => void } = $props();

  /** Only the command line deletes a namespace that is in use. */
  const WORK = ['tasks', 'live_runs', 'delayed_runs'];

  let contents = $state.raw<[kind: string, count: number][]>();
  let error = $state('');
  const isInUse = $derived(contents?.some(([kind]) => WORK.includes(kind)));

  async function readContents(path: { ns: string }): Promise<[string, number][]> {
    return Object.entries((await call(api.GET('/v1/namespaces/{ns}', { params: { path } }))).contents ?? {});
  }

  $effect(() => {
    readContents({ ns }).then(
      (found) => (contents = found),
      (thrown: Error) => (error = thrown.message),
    );
  });

  async function submit(): Promise<string> {
    const path = { ns };
    const shown = contents;
    contents = await readContents(path);
    if (contents.join() !== shown?.join())
      throw new Error('Its contents have changed, so nothing was deleted. Check the list again.');
    await call(api.DELETE('/v1/namespaces/{ns}', { params: { path, query: { force: contents.length > 0 } } }));
    return `Deleted ${path.ns}.`;
  }
</script>

<Dialog title="Delete {ns}?" action="Delete" danger disabled={!contents || isInUse} {submit} {onclose}>
  {#if error}
    <p class="notice" data-tone="bad" role="alert"><Text value={error} /></p>
  {:else if !contents}
    <p class="muted" aria-busy="true">Loading…</p>
  {:else if !contents.length}
    <p>The namespace is empty.</p>
  {:else}
    <p>All that it contains is deleted with it. This cannot be undone.</p>
    <ul aria-label="Contents">
      {#each contents as [kind, number] (kind)}
        <li>
          {sentenceCase(kind)}: {count(number)}{kind === 'token_grants' ? ' (the tokens stay, without them)' : ''}
        </li>
      {/each}
    </ul>
    {#if isInUse}
      <p class="notice" data-tone="warning">
        It is in use. Delete its tasks and cancel its runs first, or run
        <code>campanile namespace delete {ns} --force</code>.
      </p>
    {/if}
  {/if}
</Dialog>

<style>
  ul {
    margin: 0;
  }
</style>
