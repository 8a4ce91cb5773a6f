<!-- @component Edits a calendar, with the node's dry run as the user types. Without a `calendar`, saving creates one. -->
<script lang="ts">
  import { untrack } from 'svelte';

  import { api, ApiError, call, type Schemas } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import Prose from '../../components/Prose.svelte';
  import { merge } from '../../format/merge';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import type { Answer } from '../../state/writes.svelte';
  import Differences from '../task/Differences.svelte';
  import Warnings from '../task/Warnings.svelte';
  import { fromTexts, specOf, toTexts, type Calendar, type Texts } from './form';

  let { calendar, onclose }: { calendar?: Schemas['CalendarView']; onclose: () => void } = $props();

  const TYPING_MS = 250;
  const ns = route.ns;
  const id = $props.id();

  /** The version that the edit started from. */
  let base = $state.raw(untrack(() => calendar));
  const original = $derived(base ? specOf(base) : {});
  let name = $state(untrack(() => base?.name ?? ''));
  let texts = $state(untrack(() => toTexts(original)));
  const newer = $derived(calendar?.updated_at === base?.updated_at ? undefined : calendar);

  const dryRun = new Live(async (signal) => {
    const path = { ns, name: name.trim() };
    const body = fromTexts(texts, original);
    if (!path.name) return undefined;
    await new Promise((resolve) => setTimeout(resolve, TYPING_MS));
    const params = { path, query: { dry_run: true } };
    const { change, warnings } = await call(api.PUT('/v1/namespaces/{ns}/calendars/{name}', { params, body, signal }));
    if (!base && change !== 'created') throw new Error('A calendar with this name exists. Choose another.');
    return { path, body, warnings };
  }, 3_600_000);
  const checked = $derived(dryRun.error ? undefined : dryRun.value);

  function mergeWith(theirs: Schemas['CalendarView']): void {
    texts = toTexts(merge(original, checked?.body, specOf(theirs)) as Calendar);
    base = theirs;
  }

  async function submit(): Promise<Answer> {
    if (!checked) throw new Error('The node has not checked the calendar yet.');
    const { path, body } = checked;
    const page = route.path;
    const params = { path };
    // The API has no conditional write for calendars.
    const current = await call(api.GET('/v1/namespaces/{ns}/calendars/{name}', { params })).catch((error: ApiError) => {
      if (error.code !== 'calendar_not_found') throw new Error(`Nothing was saved. ${error.message}`, { cause: error });
    });
    if (base && !current) throw new Error('The calendar was deleted meanwhile, so nothing was saved.');
    if (current && current.updated_at !== base?.updated_at) {
      throw new Error('The calendar was written meanwhile, so nothing was saved.');
    }
    const { change, warnings } = await call(api.PUT('/v1/namespaces/{ns}/calendars/{name}', { params, body }));
    if (change === 'created' && route.path === page) route.go(route.to(['calendars', path.name]));
    return { done: change === 'unchanged' ? 'Nothing has changed.' : `Saved ${path.name}.`, warnings };
  }
</script>

{#snippet line(label: string, field: keyof Texts, placeholder: string, list?: string)}
  <label class="field grow">
    <span>{label}</span>
    <input {placeholder} {list} spellcheck="false" autocapitalize="off" bind:value={texts[field]} />
  </label>
{/snippet}

{#snippet lines(label: string, field: keyof Texts, placeholder: string)}
  <label class="field grow">
    <span>{label}</span>
    <textarea rows={field === 'windows' ? 2 : 4} {placeholder} spellcheck="false" bind:value={texts[field]}></textarea>
  </label>
{/snippet}

<Dialog
  title={base ? `Edit ${base.name}` : 'New calendar'}
  action={base ? 'Save' : 'Create'}
  disabled={dryRun.loading || !checked || !!newer}
  {submit}
  {onclose}
>
  {#if !base}
    <label class="field">
      <span>Name</span><input
        required
        placeholder="workdays"
        spellcheck="false"
        autocapitalize="off"
        bind:value={name}
      />
    </label>
  {/if}
  <div class="row">
    {@render line('Weekdays', 'weekdays', 'mon-fri, sun')}
    {@render line('Hours', 'hours', '09:00-17:00')}
  </div>
  <div class="row">
    {@render lines('Dates', 'dates', '2027-03-26\n2027-08-02/2027-08-13')}
    {@render lines('Excepted dates', 'except_dates', '12-25 # Christmas Day')}
  </div>
  {@render lines('Windows', 'windows', '2027-03-01T18:00:00Z/2027-03-02T06:00:00Z')}
  <div class="row">
    {@render line('Time zone', 'time_zone', 'That of each schedule', id)}
    {@render line('Labels', 'labels', 'team=billing')}
  </div>
  <datalist {id}>
    {#each Intl.supportedValuesOf('timeZone') as value (value)}<option {value}></option>{/each}
  </datalist>
  {#if newer}
    <p class="notice" data-tone="warning">
      Version {newer.version} was written meanwhile. Where both change a value, a merge keeps yours.
    </p>
    <Differences before={original} after={specOf(newer)} />
    <div>
      <button type="button" disabled={dryRun.loading || !checked} onclick={() => mergeWith(newer)}>
        Merge with my changes
      </button>
    </div>
  {/if}
  <div class="stack tight" aria-live="polite">
    {#if dryRun.error}
      <p class="notice" data-tone="bad">
        <Prose value={dryRun.error instanceof ApiError ? dryRun.error.messageWithField : dryRun.error.message} />
      </p>
    {/if}
    <Warnings warnings={checked?.warnings} />
  </div>
</Dialog>
