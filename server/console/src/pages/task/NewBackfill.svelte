<!-- @component Previews and starts a backfill. `range` is the first proposal, in milliseconds with both ends included. -->
<script lang="ts" module>
  export type Range = { from: number; to: number };
</script>

<script lang="ts">
  import { api, call, type IdempotencyKey, type NamePath, type Schemas } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import Prose from '../../components/Prose.svelte';
  import { count, plural } from '../../format/text';
  import { absoluteTime, fromInput, inputZone, toInput } from '../../format/time';
  import { Live } from '../../state/live.svelte';
  import type { Answer } from '../../state/writes.svelte';
  import Warnings from './Warnings.svelte';

  let { path, range, onclose }: { path: NamePath; range: Range; onclose: () => void } = $props();

  const SELECTIONS = { '': 'Those that have not fired', failed: 'Those that have failed', again: 'All, again' };

  let typed = $state<{ from?: string; to?: string }>({});
  let rate = $state('10/s');
  let selection = $state('');

  /** The inputs hide milliseconds. A proposed time keeps them, and a typed time stands for its whole second. */
  function instant(end: keyof Range): string {
    const text = typed[end];
    if (text === '') throw new Error('Enter both times.');
    const at = text ? Date.parse(fromInput(text)) + (end === 'to' ? 999 : 0) : range[end];
    return new Date(at).toISOString();
  }

  function findOccurrences(body: Schemas['BackfillRequest']): Promise<Schemas['BackfillPreview']> {
    return call(api.POST('/v1/namespaces/{ns}/tasks/{name}/backfills/preview', { params: { path }, body }));
  }

  const preview = new Live(async () => {
    const body = {
      from: instant('from'),
      to: instant('to'),
      rate,
      again: selection === 'again',
      failed: selection === 'failed',
    };
    const found = await findOccurrences(body);
    // An occurrence that falls due after the preview must not join the backfill.
    return { ...found, request: { ...body, to: found.items.at(-1) } };
  }, 3_600_000);
  const shown = $derived(preview.error ? undefined : preview.value);

  async function submit(header: IdempotencyKey): Promise<Answer> {
    if (!shown) throw new Error('There is no preview yet.');
    const { items, request: body } = shown;
    const params = { path, header };
    if ((await findOccurrences(body)).items.join() !== items.join()) {
      throw new Error('The occurrences have changed, so nothing was started. Check the new preview.');
    }
    const { total, warnings } = await call(api.POST('/v1/namespaces/{ns}/tasks/{name}/backfills', { params, body }));
    return { done: `Started a backfill of ${plural(total, 'occurrence')}.`, warnings };
  }
</script>

<Dialog
  title="Backfill {path.name}"
  action="Start"
  disabled={preview.loading || !shown?.items.length}
  {submit}
  {onclose}
>
  <div class="row">
    {#each ['from', 'to'] as const as end (end)}
      <label class="field grow">
        <span>{end === 'from' ? 'From' : 'To'} ({inputZone()})</span>
        <input
          type="datetime-local"
          step="1"
          max="9999-12-31T23:59:59"
          bind:value={() => typed[end] ?? toInput(range[end]), (text) => (typed[end] = text)}
        />
      </label>
    {/each}
  </div>
  <div class="row">
    <label class="field grow">
      <span>Occurrences</span>
      <select bind:value={selection}>
        {#each Object.entries(SELECTIONS) as [value, text] (value)}<option {value}>{text}</option>{/each}
      </select>
    </label>
    <label class="field grow"><span>Rate</span><input bind:value={rate} /></label>
  </div>
  <p class="notice" data-tone={preview.error ? 'bad' : 'active'} aria-live="polite">
    {#if preview.error}
      <Prose value={preview.error.message} />
    {:else if shown}
      {const { items, already_fired, unknown } = $derived(shown)}
      {const ends = $derived([items[0], items.at(-1)].map((at) => at && absoluteTime(Date.parse(at))))}
      <strong>{plural(items.length, 'occurrence')} would run</strong>{items.length
        ? `, from ${ends.join(' to ')}`
        : ''}.
      {#if already_fired + unknown}Left out: {count(already_fired + unknown)} that fired{unknown
          ? ', or may have'
          : ''}.{/if}
    {:else}
      Counting…
    {/if}
  </p>
  <Warnings warnings={shown?.warnings} />
</Dialog>
