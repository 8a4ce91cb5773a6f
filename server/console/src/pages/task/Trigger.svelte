<script lang="ts">
  import { untrack } from 'svelte';

  import { api, call, idempotencyKey, type NamePath } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import { formatField, parseField } from '../../format/json';
  import { route } from '../../state/route.svelte';

  let { path, payload, onclose }: { path: NamePath; payload: unknown; onclose: () => void } = $props();

  const header = idempotencyKey();
  const original = untrack(() => formatField(payload));
  let text = $state(original);

  async function submit(): Promise<string> {
    const body = text === original ? {} : { payload: parseField(text, 'payload') };
    const { run, deduplicated } = await call(
      api.POST('/v1/namespaces/{ns}/tasks/{name}/trigger', { params: { path, header }, body }),
    );
    route.go(route.to(['runs', run]));
    return deduplicated ? `No run started: ${run} has the same dedup key.` : `Started run ${run}.`;
  }
</script>

<Dialog title="Trigger {path.name}" action="Trigger" {submit} {onclose}>
  <label class="field">
    <span>Payload</span>
    <textarea rows="9" spellcheck="false" placeholder="The task's payload" bind:value={text}></textarea>
  </label>
  <p class="muted">JSON. A change applies to this run only.</p>
</Dialog>
