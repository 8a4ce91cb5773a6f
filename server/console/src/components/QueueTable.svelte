<!-- @component Queues, those with the oldest waiting run first. -->
<script lang="ts">
  import type { Schemas } from '../api/client';
  import { count } from '../format/text';
  import { duration } from '../format/time';
  import { clock } from '../state/clock.svelte';
  import { route } from '../state/route.svelte';
  import Badge from './Badge.svelte';
  import Text from './Text.svelte';

  let { queues, max = Infinity }: { queues: Schemas['QueueView'][]; max?: number } = $props();

  const oldest = (queue: Schemas['QueueView']): number => Date.parse(queue.oldest_waiting ?? '') || Number.MAX_VALUE;
  const sorted = $derived(queues.toSorted((a, b) => oldest(a) - oldest(b) || b.waiting - a.waiting).slice(0, max));
</script>

<table>
  <thead>
    <tr>
      <th>Queue</th><th class="number">Waiting</th><th class="number">Running</th><th class="number">Longest wait</th>
    </tr>
  </thead>
  <tbody>
    {#each sorted as queue (queue.name)}
      {const href = $derived(route.to(['queues', queue.name]))}
      <tr>
        <td>
          <a class="strong" {href}><Text value={queue.name} clip={30} /></a>
          {#if queue.paused}<Badge state="paused" />{/if}
        </td>
        <td class="number"><a {href}>{count(queue.waiting)}</a></td>
        <td class="number"><a {href}>{count(queue.leased)}</a></td>
        <td class="number">{queue.oldest_waiting ? duration(clock.now - oldest(queue)) : '–'}</td>
      </tr>
    {/each}
  </tbody>
</table>
