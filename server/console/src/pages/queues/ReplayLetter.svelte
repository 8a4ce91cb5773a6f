<!-- @component Replays one dead letter, with its own payload or a corrected one. -->
<script lang="ts">
  import { api, call, type NamePath } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Prose from '../../components/Prose.svelte';
  import Text from '../../components/Text.svelte';
  import { formatField } from '../../format/json';
  import { errorOf } from '../../format/runs';
  import { Live } from '../../state/live.svelte';
  import { changedPayload, payloadError } from '../run/payload';
  import PayloadField from '../run/PayloadField.svelte';
  import { afterTyping } from '../run/typing';
  import { previewReplay, replay } from './letters';

  let { path, id, onclose }: { path: NamePath; id: string; onclose: () => void } = $props();

  // The list of dead letters has no payloads.
  const letter = new Live(
    () => call(api.GET('/v1/namespaces/{ns}/runs/{id}', { params: { path: { ns: path.ns, id } } })),
    3_600_000,
  );
  let edited = $state<string>();
  const text = $derived(edited ?? formatField(letter.value?.payload));
  const error = $derived(payloadError(text, letter.value?.payload));

  const dryRun = new Live(async (signal) => {
    if (!letter.value || error) return undefined;
    const payload = changedPayload(text, letter.value.payload);
    await afterTyping();
    const { refused } = await previewReplay(path, [id], signal, payload);
    return { payload, refusal: refused[0]?.[1] };
  }, 15_000);

  async function submit(): Promise<string> {
    const done = `Replayed ${id}`;
    return `${done} as ${await replay(path, id, dryRun.value?.payload)}.`;
  }
</script>

<Dialog
  title="Replay dead letter {id}"
  action="Replay"
  disabled={dryRun.loading || !dryRun.value || !!dryRun.value.refusal}
  {submit}
  {onclose}
>
  <Loaded data={letter}>
    {#snippet children(run)}
      <p class="muted"><Text value={errorOf(run)} clip={64} /></p>
      <p>A new run of the task's current version starts with this payload. The dead letter leaves the list.</p>
      <PayloadField bind:text={() => text, (value) => (edited = value)} {error} />
    {/snippet}
  </Loaded>
  {#if dryRun.error}
    <p class="notice" data-tone="bad"><Prose value={dryRun.error.message} /></p>
  {:else if dryRun.value?.refusal}
    <p class="notice" data-tone="bad" role="status">
      This replay would be refused: <Prose value={dryRun.value.refusal} />
    </p>
  {/if}
</Dialog>
