<script lang="ts">
  import { sentenceCase, visible } from '../../format/text';
  import { WEEKDAYS, type Day } from './year';

  let { days, today }: { days: Day[]; today: string } = $props();

  const NAME = new Intl.DateTimeFormat('en', { month: 'long', timeZone: 'UTC' });
  const KINDS = { included: 'in the calendar', excepted: 'excepted', outside: 'not one of its days' };

  const offset = $derived(days[0]?.weekday ?? 0);
  const weeks = $derived(
    Array.from({ length: Math.ceil((offset + days.length) / 7) }, (_, week) =>
      WEEKDAYS.map((_, weekday) => days[week * 7 + weekday - offset]),
    ),
  );

  function describe({ date, kind, hasWindow, titles }: Day): string {
    return visible([`${date}: ${KINDS[kind]}`, ...(hasWindow ? ['has a window'] : []), ...titles].join(', '));
  }
</script>

<table>
  <caption class="strong">{NAME.format(Date.parse(days[0]?.date ?? ''))}</caption>
  <thead>
    <tr>
      {#each WEEKDAYS as name (name)}<th>{sentenceCase(name).slice(0, 2)}</th>{/each}
    </tr>
  </thead>
  <tbody>
    {#each weeks as week, index (index)}
      <tr>
        {#each week as day, weekday (weekday)}
          {#if day}
            <td
              class={[day.kind, { window: day.hasWindow, titled: day.titles.length }]}
              data-tone={{ included: 'good', excepted: 'bad', outside: 'neutral' }[day.kind]}
              title={describe(day)}
              aria-label={describe(day)}
              aria-current={day.date === today ? 'date' : undefined}
            >
              {Number(day.date.slice(-2))}
            </td>
          {:else}
            <td></td>
          {/if}
        {/each}
      </tr>
    {/each}
  </tbody>
</table>

<style>
  table {
    border-collapse: separate;
    border-spacing: 2px;
    table-layout: fixed;
  }

  th,
  tbody td {
    padding: 3px 0;
    border: 0;
    border-radius: 5px;
    color: var(--tone);
    font-size: 12px;
    font-variant-numeric: tabular-nums;
    text-align: center;
  }

  tbody tr:hover {
    background: none;
  }

  .included,
  .excepted {
    background: var(--tone-soft);
    font-weight: 600;
  }

  .excepted {
    text-decoration: line-through;
  }

  .window {
    box-shadow: inset 0 -3px var(--accent);
  }

  .titled {
    background-image: radial-gradient(circle at calc(100% - 4px) 4px, var(--tone) 2px, transparent 2.5px);
  }

  [aria-current] {
    outline: 1.5px solid var(--text);
  }
</style>
