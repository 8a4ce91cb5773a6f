<!-- @component Previews an action on many items, carries it out with a progress bar, and lists the items that failed. -->
<script lang="ts">
  import { count, plural } from '../format/text';
  import Dialog from './Dialog.svelte';
  import Text from './Text.svelte';

  type Props = {
    /** Such as `Pause` and `Paused`. */
    verb: string;
    past: string;
    noun: string;
    consequence: string;
    danger?: boolean;
    /** Lists the names of the items. */
    find: (signal: AbortSignal) => Promise<string[]>;
    apply: (name: string) => Promise<unknown>;
    onclose: () => void;
  };
  let { verb, past, noun, consequence, danger = false, find, apply, onclose }: Props = $props();

  const SHOWN = 100;
  const CONCURRENCY = 4;

  const closed = new AbortController();
  let names = $state.raw<string[]>();
  let findError = $state('');
  let progress = $state<number>();
  let failures = $state.raw(new Map<string, string>());

  $effect(() => {
    find(closed.signal).then(
      (found) => (names = found),
      (error: Error) => (findError = error.message),
    );
    return () => closed.abort();
  });

  async function submit(): Promise<string> {
    const [waiting, total] = [names?.toReversed() ?? [], names?.length ?? 0];
    const failed: [string, string][] = [];
    let done = (progress = 0);
    const work = async (): Promise<void> => {
      for (let name = waiting.pop(); name && !closed.signal.aborted; name = waiting.pop()) {
        await apply(name).catch((error: Error) => failed.push([name, error.message]));
        progress = ++done;
      }
    };
    await Promise.all(Array.from({ length: CONCURRENCY }, work));
    const result = `${past} ${plural(done - failed.length, noun)}${done - failed.length < total ? ` of ${count(total)}` : ''}.`;
    if (!failed.length) return result;
    [names, failures, progress] = [failed.map(([name]) => name), new Map(failed), undefined];
    throw new Error(`${result} Those listed above failed.`);
  }
</script>

<Dialog
  title={names ? `${verb} ${plural(names.length, noun)}?` : `Finding ${noun}s…`}
  action={verb}
  disabled={!names?.length}
  {danger}
  {submit}
  {onclose}
>
  {#if findError}<p class="notice" data-tone="bad" role="alert"><Text value={findError} /></p>{/if}
  <p>{consequence}</p>
  {#if names}
    <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
    <ul tabindex="0" aria-label="Matches">
      {#each names.slice(0, SHOWN) as name (name)}
        <li><Text value={name} /> <span class="muted"><Text value={failures.get(name)} /></span></li>
      {/each}
      {#if names.length > SHOWN}<li class="muted">and {count(names.length - SHOWN)} more</li>{/if}
    </ul>
    {#if progress !== undefined}
      <progress aria-label="Progress" value={progress} max={names.length}></progress>
      <p class="muted">Closing this stops the rest.</p>
    {/if}
  {/if}
</Dialog>

<style>
  ul {
    max-height: 220px;
    margin: 0;
    padding: 10px 14px;
    overflow: auto;
    border-radius: 8px;
    background: var(--sunken);
    list-style: none;
  }
</style>
