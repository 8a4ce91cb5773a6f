<!-- @component When a definition would fire, or why the node refuses it. -->
<script lang="ts">
  import type { Schemas } from '../../../api/client';
  import { describeFiring } from '../../../api/definition';
  import Card from '../../../components/Card.svelte';
  import Prose from '../../../components/Prose.svelte';
  import Text from '../../../components/Text.svelte';
  import { relativeTime } from '../../../format/time';
  import { timeFormat } from '../../../state/preferences.svelte';
  import { splitZone } from './cron';

  let { body, preview, error }: { body?: Schemas['TaskSpec']; preview?: Schemas['Preview']; error?: string } = $props();

  /** The zone of the schedules if they have one in common, and otherwise that in which the user reads times. */
  const format = $derived.by(() => {
    const zones = new Set(body?.schedules?.map((one) => ('cron' in one ? zoneOf(one) : undefined)));
    const own = timeFormat.value === 'utc' ? 'UTC' : undefined;
    const inZone = (timeZone?: string): Intl.DateTimeFormat =>
      // Swedish dates are those of ISO 8601.
      new Intl.DateTimeFormat('sv', { timeZone, dateStyle: 'short', timeStyle: 'medium' });
    try {
      return inZone((zones.size === 1 && [...zones][0]) || own);
    } catch {
      // The node may know a zone that the browser does not.
      return inZone(own);
    }
  });

  function zoneOf({ cron, time_zone }: { cron: string; time_zone?: string | null }): string {
    return splitZone(cron).zone ?? time_zone ?? 'UTC';
  }
</script>

<Card title="Next occurrences">
  <div class="stack tight" aria-live="polite">
    {#if error}
      <p class="notice error" data-tone="bad"><Prose value={error} /></p>
    {:else if preview}
      <p class="strong">
        <Text value={describeFiring(preview.schedules, body?.triggers) || 'No schedule: it runs when triggered.'} />
      </p>
    {/if}
  </div>
  <div class="stack tight">
    {#each preview?.items ?? [] as { due_at }, index (index)}
      <div class="row">
        <span class="grow">{format.format(Date.parse(due_at))} {format.resolvedOptions().timeZone}</span>
        <span class="muted">{relativeTime(Date.parse(due_at))}</span>
      </div>
    {/each}
  </div>
</Card>

<style>
  .error {
    white-space: pre-wrap;
  }
</style>
