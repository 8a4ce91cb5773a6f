<!-- @component The form's fields for a task with at most one schedule. -->
<script lang="ts">
  import { untrack } from 'svelte';

  import { isFields, type Fields } from '../../../format/json';
  import { sentenceCase } from '../../../format/text';
  import { fromInput, inputZone, toInput } from '../../../format/time';
  import CalendarRules from './CalendarRules.svelte';
  import { formatCron, formatWeekdays, parseCron, WEEKDAYS, type SimpleCron } from './cron';
  import Field from './Field.svelte';
  import type { Setter } from './Form.svelte';
  import { isRecurring, kindOfCron, ScheduleMemory } from './kinds';

  /** `saved` has the schedules from before the edit. */
  let { schedules, saved, set }: { schedules: unknown; saved: unknown; set: Setter } = $props();

  const KINDS = {
    none: 'When triggered',
    every: 'At an interval',
    weekly: 'Daily or weekly',
    monthly: 'Monthly',
    at: 'Once',
    cron: 'By cron',
  };
  const DAYS = Array.from({ length: 31 }, (_, index) => `${index + 1}`);

  const id = $props.id();
  const list = $derived([schedules ?? []].flat());
  const schedule = $derived<Fields>(list.length === 1 && isFields(list[0]) ? list[0] : {});
  /** The expression stays on show while it is typed, even if it passes through a simple one. */
  let showsCron = $state(false);
  const simple = $derived(showsCron ? undefined : parseCron(schedule.cron));
  const kind = $derived.by(() => {
    if (simple) return kindOfCron(schedule.cron);
    return list.length ? (['every', 'at', 'cron'].find((field) => field in schedule) ?? 'other') : 'none';
  });
  /** The last schedules that the form could not show. */
  let other = $state.raw<unknown>();
  const memory = new ScheduleMemory();
  untrack(() => memory.remember(saved));

  function choose(chosen: string): void {
    memory.remember(schedules);
    if (kind === 'other') other = schedules;
    showsCron = chosen === 'cron';
    if (showsCron && 'cron' in schedule) return;
    if (chosen === 'none') set(['schedules'], undefined);
    else set(['schedules'], chosen === 'other' ? other : [memory.create(chosen)]);
  }

  const setField = (name: string, value: unknown): void => set(['schedules', 0, name], value);
  const setCron = (change: Partial<SimpleCron>): void =>
    simple && setField('cron', formatCron({ ...simple, ...change }));

  function setTime(time: string): void {
    const [hour, minute] = time.split(':').map((part) => `${Number(part)}`);
    if (time) setCron({ hour, minute });
  }

  function toggle(days: number[], day: number): void {
    setCron({ weekday: formatWeekdays(days.includes(day) ? days.filter((other) => other !== day) : [...days, day]) });
  }
</script>

<label class="field">
  <span>Runs</span>
  <select bind:value={() => kind, choose}>
    {#each Object.entries(KINDS) as [value, text] (value)}<option {value}>{text}</option>{/each}
    {#if kind === 'other' || other}<option value="other">As written below</option>{/if}
  </select>
</label>
{#if kind === 'every'}
  <Field label="Every" placeholder="1h30m" value={schedule.every} set={(text) => setField('every', text)} />
{:else if kind === 'at'}
  {const at = $derived(typeof schedule.at === 'string' ? Date.parse(schedule.at) : NaN)}
  <div class="whole">
    <Field
      label="At ({inputZone()})"
      type="datetime-local"
      step="1"
      max="9999-12-31T23:59:59"
      value={Number.isNaN(at) ? '' : toInput(at)}
      set={(text) => text && setField('at', fromInput(text))}
    />
  </div>
{:else if simple}
  <Field label="At" type="time" value="{simple.hour.padStart(2, '0')}:{simple.minute.padStart(2, '0')}" set={setTime} />
{:else if kind === 'cron'}
  <Field
    label="Cron expression"
    placeholder="*/15 9-17 * * mon-fri"
    value={schedule.cron}
    set={(text) => ((showsCron = true), setField('cron', text))}
  />
{/if}
{#if 'cron' in schedule}
  <Field
    label="Time zone"
    list={id}
    placeholder="UTC"
    value={schedule.time_zone}
    set={(text) => setField('time_zone', text || undefined)}
  />
  <datalist {id}>
    {#each Intl.supportedValuesOf('timeZone') as value (value)}<option {value}></option>{/each}
  </datalist>
{/if}
{#if simple && kind === 'monthly'}
  <label class="field">
    <span>Day of the month</span>
    <select bind:value={() => simple.day, (day) => setCron({ day })}>
      {#each DAYS as day (day)}<option>{day}</option>{/each}
    </select>
  </label>
{:else if simple}
  {const { weekdays } = $derived(simple)}
  <div class="row whole days" role="group" aria-label="Days of the week">
    {#each WEEKDAYS as name, day (name)}
      <label class="check">
        <input
          type="checkbox"
          disabled={weekdays.length === 1 && weekdays.includes(day)}
          bind:checked={() => weekdays.includes(day), () => toggle(weekdays, day)}
        />{sentenceCase(name)}
      </label>
    {/each}
  </div>
{/if}
{#if isRecurring(schedule)}<CalendarRules {schedule} set={setField} />{/if}

<style>
  .days {
    column-gap: 16px;
  }
</style>
