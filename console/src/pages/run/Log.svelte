<!-- @component The log of an attempt, as it is written: a command's output, or the lines of a worker or a handler. -->
<script lang="ts" module>
  /** Of the internal queues, only those of commands and handlers have logs. */
  export function hasLog({ queue, parts }: Schemas['RunView']): boolean {
    return !!queue && !parts && /^([^@]|@exec$|@handler\.)/.test(queue);
  }
</script>

<script lang="ts">
  import { api, call, type ApiError, type RunPath, type Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Text from '../../components/Text.svelte';
  import { visible } from '../../format/text';

  let { path, attempt: chosen, attempts = [] }: { path: RunPath; attempt: number; attempts?: number[] } = $props();

  /** More than the cluster keeps. */
  const MAX_PIECES = 10_000;
  /** An attempt that was released continues its log at a multiple of this number. */
  const LINES_PER_START = 2 ** 32;
  /** Colors and cursor movements, which mean nothing outside a terminal. */
  const TERMINAL_CODES = new RegExp(`${String.fromCharCode(27)}\\[[0-9;?]*[A-Za-z]`, 'g');

  // The run is polled, but only a new attempt restarts the log.
  const attempt = $derived(chosen || 1);
  let pieces = $state.raw<Schemas['LogLine'][]>([]);
  let unreachable = $state.raw<number[]>([]);
  let hasEnded = $state(false);
  let error = $state('');
  let element = $state<HTMLElement>();

  async function follow(attempt: number, signal: AbortSignal): Promise<void> {
    for (let from = 0; !signal.aborted;) {
      try {
        const query = { attempt, from, wait: '10s' };
        const page = await call(api.GET('/v1/namespaces/{ns}/runs/{id}/logs', { params: { path, query }, signal }));
        const isNodeBack = unreachable.some((node) => !page.unreachable?.includes(node));
        unreachable = page.unreachable ?? [];
        if (isNodeBack && from > 0) {
          // It may have lines from before those that are shown.
          from = 0;
          continue;
        }
        const isAtEnd = !element || element.scrollHeight - element.scrollTop - element.clientHeight < 30;
        pieces = [...(from > 0 ? pieces : []), ...page.items].slice(-MAX_PIECES);
        [from, hasEnded, error] = [page.next, page.ended, ''];
        if (isAtEnd) requestAnimationFrame(() => element?.scrollTo(0, element.scrollHeight));
        if (page.ended && !unreachable.length) return;
      } catch (thrown) {
        if (signal.aborted) return;
        const { code, message, retryable } = thrown as ApiError;
        if (code === 'log_not_found') [hasEnded, unreachable, error] = [true, [], ''];
        else error = message;
        if (!retryable) return;
      }
      await new Promise((resolve) => setTimeout(resolve, error || hasEnded ? 2000 : 200));
    }
  }

  $effect(() => {
    const stop = new AbortController();
    [pieces, unreachable, hasEnded, error] = [[], [], false, ''];
    void follow(attempt, stop.signal);
    return () => stop.abort();
  });

  /** Returns what stands between a piece and the one before it. */
  function gapBefore(index: number, number: number): string {
    const previous = pieces[index - 1];
    if (number === (previous?.number ?? -1) + 1) return '';
    const isStart = number % LINES_PER_START === 0;
    if (!previous) return isStart ? '' : '[output left out]\n';
    return `${previous.text.endsWith('\n') ? '' : '\n'}[${isStart ? 'started again' : 'output left out'}]\n`;
  }
</script>

<Card title="Log">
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
  {#if unreachable.length}
    <p class="notice" data-tone="warning">
      Lines may be missing: {unreachable.length === 1
        ? `node ${unreachable[0]} does`
        : `nodes ${unreachable.join(', ')} do`} not respond.
    </p>
  {/if}
  {#if pieces.length}
    <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
    <pre
      bind:this={element}
      tabindex="0"
      role="log"
      aria-label="Log"
      data-tone="bad">{#each pieces as { number, text, error }, index (number)}{gapBefore(index, number)}<span
          class={{ toned: error }}>{visible(text.replace(TERMINAL_CODES, '').replace(/\r\n?/g, '\n'))}</span
        >{/each}</pre>
  {:else if !error && !unreachable.length}
    <p class="muted">
      {hasEnded ? 'Nothing was logged, or the log is no longer kept.' : 'Nothing has been logged yet.'}
    </p>
  {/if}
</Card>
