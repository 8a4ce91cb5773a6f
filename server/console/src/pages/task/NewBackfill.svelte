<script lang="ts">
  import { api, call, idempotencyKey, nodeTime, type NamePath, type Schemas } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import Text from '../../components/Text.svelte';
  import { count, plural } from '../../format/text';
  import { absoluteTime, fromInput, inputZone, toInput } from '../../format/time';
  import { Live } from '../../state/live.svelte';

  let { path, onclose }: { path: NamePath; onclose: () => void } = $props();

  const header = idempotencyKey();
  let from = $state(toInput(nodeTime() - 86_400_000));
  let to = $state(toInput(nodeTime()));
  let rate = $state('10/s');
  let again = $state(false);

  function request(): Schemas['BackfillRequest'] {
    if (!from || !to) throw new Error('Enter both times.');
    return { from: fromInput(from), to: fromInput(to), rate, again };
  }

  const preview = new Live(
    async () =>
      call(api.POST('/v1/namespaces/{ns}/tasks/{name}/backfills/preview', { params: { path }, body: request() })),
    60_000,
  );

  async function submit(): Promise<string> {
    const { total } = await call(
      api.POST('/v1/namespaces/{ns}/tasks/{name}/backfills', { params: { path, header }, body: request() }),
    );
    return `Started a backfill of ${plural(total, 'occurrence')}.`;
  }
</script>

<Dialog
  title="Backfill {path.name}"
  action="Start"
  disabled={preview.loading || !preview.value?.items.length}
  {submit}
  {onclose}
>
  <div class="row">
    <label class="field grow">
      <span>From ({inputZone()})</span><input type="datetime-local" step="1" bind:value={from} />
    </label>
    <label class="field grow">
      <span>To ({inputZone()})</span><input type="datetime-local" step="1" bind:value={to} />
    </label>
  </div>
  <label class="field"><span>Rate</span><input bind:value={rate} /></label>
  <label class="check"><input type="checkbox" bind:checked={again} />Also run the occurrences that have fired</label>
  <p class="notice" data-tone={preview.error ? 'bad' : 'active'} aria-live="polite">
    {#if preview.error}
      <Text value={preview.error.message} />
    {:else if preview.value}
      {const { items, already_fired, unknown } = $derived(preview.value)}
      {const [first, last] = $derived([items[0], items.at(-1)].map((at) => at && absoluteTime(Date.parse(at))))}
      <strong>{plural(items.length, 'occurrence')} would run</strong>{first ? `, from ${first} to ${last}` : ''}.
      {#if already_fired + unknown}Left out: {count(already_fired + unknown)} that fired{unknown
          ? ', or may have'
          : ''}.{/if}
    {:else}
      Counting…
    {/if}
  </p>
</Dialog>
