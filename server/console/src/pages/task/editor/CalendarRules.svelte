<!-- @component The form's fields for the calendars of a schedule. -->
<script lang="ts">
  import { api, call, collect } from '../../../api/client';
  import Text from '../../../components/Text.svelte';
  import type { Fields } from '../../../format/json';
  import { Live } from '../../../state/live.svelte';
  import { route } from '../../../state/route.svelte';

  let { schedule, set }: { schedule: Fields; set: (field: string, value: unknown) => void } = $props();

  const RULES = { only_in: 'Only in', except_in: 'Except in' };
  const SHIFTS = { '': 'Skip', next: 'Next working day', previous: 'Previous working day' };
  /** More than a namespace can have. */
  const ALL = 1000;

  const path = { ns: route.ns };
  const calendars = new Live(
    () => collect(ALL, (query) => call(api.GET('/v1/namespaces/{ns}/calendars', { params: { path, query } }))),
    30_000,
  );
  const names = $derived(calendars.value?.items.map(({ name }) => name) ?? []);
  const chosen = (field: string): unknown[] => [schedule[field] ?? []].flat();
  const hasRules = $derived(Object.keys(RULES).some((field) => chosen(field).length) || !!schedule.shift);

  function add(field: string, select: HTMLSelectElement): void {
    set(field, [...chosen(field), select.value]);
    select.value = '';
  }

  function remove(field: string, index: number): void {
    const rest = chosen(field).toSpliced(index, 1);
    set(field, rest.length ? rest : undefined);
  }
</script>

{#if names.length || hasRules}
  {#each Object.entries(RULES) as [field, label] (field)}
    <div class="row whole rule">
      <label class="field">
        <span>{label}</span>
        <select onchange={(event) => add(field, event.currentTarget)}>
          <option value="">Add a calendar…</option>
          {#each names.filter((name) => !chosen(field).includes(name)) as name (name)}<option>{name}</option>{/each}
        </select>
      </label>
      {#each chosen(field).map(String) as name, index (index)}
        <button aria-label="Remove {name} from {label}" onclick={() => remove(field, index)}>
          <Text value={name} clip={24} /> ×
        </button>
      {/each}
    </div>
  {/each}
  {#if hasRules}
    <label class="field">
      <span>On a day off</span>
      <select bind:value={() => schedule.shift ?? '', (shift) => set('shift', shift || undefined)}>
        {#each Object.entries(SHIFTS) as [value, text] (value)}<option {value}>{text}</option>{/each}
      </select>
    </label>
  {/if}
{:else if calendars.value}
  <p class="muted whole">To leave out holidays, first <a href={route.to(['calendars'])}>create a calendar</a>.</p>
{:else if calendars.error}
  <p class="muted whole">The calendars could not be read. <Text value={calendars.error.message} /></p>
{/if}

<style>
  .rule {
    align-items: end;
  }

  .rule label {
    width: 160px;
  }
</style>
