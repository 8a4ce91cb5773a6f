<!-- @component The log of an attempt, as it is written: a command's output, or the lines of a worker or a handler. -->
<script lang="ts" module>
  /** Of the internal queues, only those of commands and handlers have logs. */
  export function hasLog({ queue, parts, erased }: Schemas['RunView']): boolean {
    return !!queue && !parts && !erased && /^([^@]|@exec$|@handler\.)/.test(queue);
  }
</script>

<script lang="ts">
  import { Download } from 'lucide';

  import { api, call, type ApiError, type RunPath, type Schemas } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Choice from '../../components/Choice.svelte';
  import Filter from '../../components/Filter.svelte';
  import Icon from '../../components/Icon.svelte';
  import Text from '../../components/Text.svelte';
  import { count, plural } from '../../format/text';
  import { route } from '../../state/route.svelte';
  import { linesOf, printable, search, withGaps } from './log';

  let { path, attempt: chosen, attempts = [] }: { path: RunPath; attempt: number; attempts?: number[] } = $props();

  /** More than the cluster keeps. */
  const MAX_PIECES = 10_000;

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
        from = page.next;
        hasEnded = page.ended;
        error = '';
        if (isAtEnd) requestAnimationFrame(() => element?.scrollTo(0, element.scrollHeight));
        if (page.ended && !unreachable.length) return;
      } catch (thrown) {
        if (signal.aborted) return;
        const { code, message, retryable } = thrown as ApiError;
        if (code === 'log_not_found') {
          hasEnded = true;
          unreachable = [];
          error = '';
        } else {
          error = message;
        }
        if (!retryable) return;
      }
      await new Promise((resolve) => setTimeout(resolve, error || hasEnded ? 2000 : 200));
    }
  }

  $effect(() => {
    const stop = new AbortController();
    pieces = [];
    unreachable = [];
    hasEnded = false;
    error = '';
    void follow(attempt, stop.signal);
    return () => stop.abort();
  });

  const parts = $derived(withGaps(pieces));
  const shown = $derived(printable(parts));
  const wanted = $derived(route.get('log'));
  const lines = $derived(wanted ? linesOf(shown) : []);
  const matches = $derived(search(lines, wanted));
  const missing = $derived(
    unreachable.length
      ? `Lines may be missing: ${unreachable.length === 1 ? `node ${unreachable[0]} does` : `nodes ${unreachable.join(', ')} do`} not respond.`
      : '',
  );

  /** Saves the whole log as it was written, whatever the search. */
  function download(): void {
    const notes = [missing, hasEnded ? '' : 'The log may continue.'].filter(Boolean).map((note) => `\n[${note}]\n`);
    const link = document.createElement('a');
    link.href = URL.createObjectURL(new Blob([...parts.map(({ text }) => text), ...notes], { type: 'text/plain' }));
    link.download = `${path.id}-attempt-${attempt}.log`;
    link.click();
    URL.revokeObjectURL(link.href);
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
    {#if pieces.length || wanted}<Filter label="Search the log" name="log" />{/if}
    {#if pieces.length}<button onclick={download}><Icon icon={Download} />Download</button>{/if}
  {/snippet}
  {#if error}<p class="notice" data-tone="warning"><Text value={error} /></p>{/if}
  {#if missing}<p class="notice" data-tone="warning">{missing}</p>{/if}
  {#if pieces.length && wanted}
    <p class="muted" aria-live="polite">Found in {count(matches.length)} of {plural(lines.length, 'line')}.</p>
    {#if matches.length}
      <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
      <pre
        tabindex="0"
        role="group"
        aria-label="Matching lines"
        data-tone="bad">{#each matches as { spans, error }, line (line)}<span class={{ toned: error }}
            >{#each spans as span, index (index)}{#if index % 2}<mark data-tone="warning">{span}</mark
                >{:else}{span}{/if}{/each}</span
          >{/each}</pre>
    {/if}
  {:else if pieces.length}
    <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
    <pre
      bind:this={element}
      tabindex="0"
      role="log"
      aria-label="Log"
      data-tone="bad">{#each shown as { text, error }, index (index)}<span class={{ toned: error }}>{text}</span
        >{/each}</pre>
  {:else if !error && !unreachable.length}
    <p class="muted">
      {hasEnded ? 'Nothing was logged, or the log is no longer kept.' : 'Nothing has been logged yet.'}
    </p>
  {/if}
</Card>

<style>
  mark {
    border-radius: 2px;
    background: var(--tone-soft);
    box-shadow: 0 0 0 1px var(--tone-mark);
    color: var(--tone);
  }
</style>
