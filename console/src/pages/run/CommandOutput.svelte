<!-- @component What an attempt of a command prints, as it prints it. -->
<script lang="ts">
  import { api, call, type ApiError, type RunPath, type Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Text from '../../components/Text.svelte';
  import { visible } from '../../format/text';

  let { path, attempt: chosen, attempts = [] }: { path: RunPath; attempt: number; attempts?: number[] } = $props();

  const MAX_PIECES = 5000;
  /** Colors and cursor movements, which mean nothing outside a terminal. */
  const TERMINAL_CODES = new RegExp(`${String.fromCharCode(27)}\\[[0-9;?]*[A-Za-z]`, 'g');

  // The run is read again and again, but only another attempt starts the output anew.
  const attempt = $derived(chosen || 1);
  let pieces = $state.raw<Schemas['LogLine'][]>([]);
  let hasEnded = $state(false);
  let error = $state('');
  let element = $state<HTMLElement>();

  async function follow(attempt: number, signal: AbortSignal): Promise<void> {
    for (let from = 0; !signal.aborted;) {
      try {
        const query = { attempt, from, wait: '10s' };
        const page = await call(api.GET('/v1/namespaces/{ns}/runs/{id}/logs', { params: { path, query }, signal }));
        const isAtEnd = !element || element.scrollHeight - element.scrollTop - element.clientHeight < 30;
        [pieces, from, hasEnded, error] = [[...pieces, ...page.items].slice(-MAX_PIECES), page.next, page.ended, ''];
        if (isAtEnd) requestAnimationFrame(() => element?.scrollTo(0, element.scrollHeight));
        if (page.ended) return;
      } catch (thrown) {
        if (signal.aborted) return;
        error = (thrown as ApiError).message;
        if (!(thrown as ApiError).retryable) return;
      }
      await new Promise((resolve) => setTimeout(resolve, error ? 2000 : 200));
    }
  }

  $effect(() => {
    const stop = new AbortController();
    [pieces, hasEnded, error] = [[], false, ''];
    void follow(attempt, stop.signal);
    return () => stop.abort();
  });

  function textOf({ number, text }: Schemas['LogLine'], index: number): string {
    const gap = number > (pieces[index - 1]?.number ?? -1) + 1 ? '\n[output left out]\n' : '';
    return gap + visible(text.replace(TERMINAL_CODES, '').replace(/\r\n?/g, '\n'));
  }
</script>

<Card title="Command output">
  {#snippet actions()}
    {#if attempts.length > 1}
      <Choice
        label="Attempt"
        name="attempt"
        fallback={`${attempt}`}
        choices={Object.fromEntries(attempts.map((number) => [number, `Attempt ${number}`]))}
      />
    {/if}
  {/snippet}
  {#if error}<p class="notice" data-tone="warning"><Text value={error} /></p>{/if}
  {#if pieces.length}
    <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
    <pre
      bind:this={element}
      tabindex="0"
      role="log"
      aria-label="Command output"
      data-tone="bad">{#each pieces as piece, index (piece.number)}<span class={{ toned: piece.error }}
          >{textOf(piece, index)}</span
        >{/each}</pre>
  {:else if !error}
    <p class="muted">{hasEnded ? 'The command printed nothing, or its output is no longer kept.' : 'No output yet.'}</p>
  {/if}
</Card>
