<!-- @component Previews an action on many items, carries it out with a progress bar, and lists the items that failed. -->
<script lang="ts" module>
  export const MAX_AT_ONCE = 10_000;

  export type Preview = {
    names: string[];
    /** Matches that will be left as they are, each with the reason. */
    refused?: (readonly [string, string])[];
    /** Whether the search was cut short. */
    more?: boolean;
    /** What the node's dry run says about the items that will be changed. */
    warnings?: readonly { message: string }[];
  };

  /** The node's answer for one item. `skipped` says why nothing was done, where another try would not help. */
  export type Outcome = { skipped?: string; warnings?: readonly { message: string }[] };
</script>

<script lang="ts">
  import { untrack } from 'svelte';

  import { idempotencyKey, type IdempotencyKey } from '../api/client';
  import { count, plural } from '../format/text';
  import { explain, report, type Answer } from '../state/writes.svelte';
  import Dialog from './Dialog.svelte';
  import Prose from './Prose.svelte';
  import Text from './Text.svelte';

  type Props = {
    /** Such as `Pause` and `Paused`. */
    verb: string;
    past: string;
    noun: string;
    consequence: string;
    danger?: boolean;
    /** Changes one item at a time, for where their order matters. */
    inOrder?: boolean;
    /** Lists the names of the items, once. No other item is changed. */
    find: (signal: AbortSignal) => Promise<string[] | Preview>;
    /** Changes one item, or throws. The item keeps its idempotency key for a second try. */
    apply: (name: string, header: IdempotencyKey) => Promise<Outcome | undefined> | Promise<void>;
    onclose: () => void;
  };
  let { verb, past, noun, consequence, danger = false, inOrder = false, find, apply, onclose }: Props = $props();

  const SHOWN = 100;
  const REFUSALS_SHOWN = 3;
  const CONCURRENCY = 4;

  const closed = new AbortController();
  const keyPrefix = idempotencyKey()['Idempotency-Key'];
  /** The items as they were found. A second try has only those that failed. */
  let positions = new Map<string, number>();
  let preview = $state.raw<Preview>();
  const names = $derived(preview?.names);
  const refused = $derived(preview?.refused ?? []);
  let findError = $state('');
  let progress = $state<number>();
  let failures = $state.raw(new Map<string, string>());

  $effect(() => {
    untrack(() => find(closed.signal)).then(
      (found) => {
        preview = Array.isArray(found) ? { names: found } : found;
        positions = new Map(preview.names.map((name, index) => [name, index]));
      },
      (error: Error) => (findError = error.message),
    );
    return () => closed.abort();
  });

  async function submit(): Promise<Answer> {
    const waiting = names?.toReversed() ?? [];
    const total = waiting.length;
    // The props are gone if the dialog is closed meanwhile.
    const words = { past, noun };
    const notes = [
      refused.length ? ` Left out ${plural(refused.length, noun)}.` : '',
      preview?.more ? ' The search was cut short, so more may match.' : '',
    ].join('');
    const failed: [string, string][] = [];
    const skipped: [string, string][] = [];
    const warnings: { message: string }[] = [];
    let answered = 0;
    progress = 0;

    const work = async (): Promise<void> => {
      for (let name = waiting.pop(); name && !closed.signal.aborted; name = waiting.pop()) {
        try {
          const outcome = (await apply(name, { 'Idempotency-Key': `${keyPrefix}-${positions.get(name)}` })) ?? {};
          if (outcome.skipped) skipped.push([name, outcome.skipped]);
          for (const { message } of outcome.warnings ?? []) warnings.push({ message: `${name}: ${message}` });
        } catch (error) {
          failed.push([name, explain(error as Error)]);
        }
        progress = ++answered;
      }
    };
    await Promise.all(Array.from({ length: inOrder ? 1 : CONCURRENCY }, work));

    const changed = answered - failed.length - skipped.length;
    const stopped = answered < total ? 'Stopped. ' : '';
    const ofTotal = changed < total ? ` of ${count(total)}` : '';
    const done = `${stopped}${words.past} ${plural(changed, words.noun)}${ofTotal}.${notes}`;
    if (closed.signal.aborted || !failed.length) return { done, warnings, refused: [...failed, ...skipped] };

    if (warnings.length || skipped.length) report({ done, warnings, refused: skipped });
    preview = { ...preview, names: failed.map(([name]) => name) };
    failures = new Map(failed);
    progress = undefined;
    throw new Error(`${done} Those listed above failed, or got no answer.`);
  }
</script>

<Dialog
  title={names ? `${verb} ${plural(names.length, noun)}?` : `Finding ${noun}s…`}
  action={verb === 'Cancel' ? `Cancel ${noun}s` : verb}
  disabled={!names?.length}
  {danger}
  {submit}
  {onclose}
>
  {#if findError}<p class="notice" data-tone="bad" role="alert"><Text value={findError} /></p>{/if}
  <p>{consequence}</p>
  {#if preview?.more}
    <p class="notice" data-tone="warning">
      The search was cut short, so more may match. This applies only to those listed. For the rest, repeat it or narrow
      the filters.
    </p>
  {/if}
  {#each preview?.warnings ?? [] as { message }, index (index)}
    <p class="notice" data-tone="warning"><Prose value={message} /></p>
  {/each}
  {#if refused.length}
    <div class="notice" data-tone="warning">
      {plural(refused.length, noun)} will be left out:
      {#each refused.slice(0, REFUSALS_SHOWN) as [name, reason] (name)}<p><Text value="{name}: {reason}" /></p>{/each}
      {#if refused.length > REFUSALS_SHOWN}<p>and {count(refused.length - REFUSALS_SHOWN)} more</p>{/if}
    </div>
  {/if}
  {#if names?.length}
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
