<script lang="ts">
  import { api, call, idempotencyKey } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import { parseField } from '../../format/json';
  import { route } from '../../state/route.svelte';

  let { onclose }: { onclose: () => void } = $props();

  // The id stays the same, so that sending again after a lost answer fires nothing twice.
  const form = $state({ type: '', source: '/console', id: idempotencyKey()['Idempotency-Key'], data: '' });

  async function submit(): Promise<string> {
    const body = [{ ...form, specversion: '1.0', type: form.type.trim(), data: parseField(form.data, 'data') }];
    const headers = { 'Content-Type': 'application/cloudevents-batch+json' };
    const { results } = await call(
      api.POST('/v1/namespaces/{ns}/cloudevents', { params: { path: { ns: route.ns } }, headers, body }),
    );
    const { code, detail, duplicate, matched } = results[0] ?? {};
    if (code) throw new Error(`The event was refused: ${detail ?? code}`);
    if (duplicate) {
      throw new Error('An event with this source and id was accepted before. To send another, change the id.');
    }
    return matched
      ? 'Sent the event. Open it in the list to see which runs it starts.'
      : 'Sent the event. No task has a trigger for its type.';
  }
</script>

<Dialog title="Send an event" action="Send" {submit} {onclose}>
  <label class="field">
    <span>Type</span><input required placeholder="shop.order.placed" autocapitalize="off" bind:value={form.type} />
  </label>
  <div class="row">
    <label class="field grow"><span>Source</span><input required bind:value={form.source} /></label>
    <label class="field grow"><span>Id</span><input required bind:value={form.id} /></label>
  </div>
  <label class="field"><span>Data</span><textarea rows="6" spellcheck="false" bind:value={form.data}></textarea></label>
  <p class="muted">JSON. It becomes the payload of every run that the event starts.</p>
</Dialog>
