<!-- @component The fields that most tasks need. It changes only the value that the user changes. -->
<script lang="ts" module>
  import type { Path } from '../../../format/json';

  /** Changes one value of the definition. `undefined` removes it. */
  export type Setter = (path: [string, ...Path], value: unknown) => void;
</script>

<script lang="ts">
  import { valueAt, type Fields } from '../../../format/json';
  import Field from './Field.svelte';
  import Schedule from './Schedule.svelte';
  import Target from './Target.svelte';

  /** While the text cannot be read, there is no `definition`. The form then shows the last one, and is disabled. */
  let { definition, saved, set }: { definition?: Fields; saved: Fields; set: Setter } = $props();

  let shown = $state.raw<Fields>({});
  $effect.pre(() => {
    if (definition) shown = definition;
  });
  const retry = (name: string): unknown => valueAt(shown, ['retry', name]);
</script>

<fieldset class="stack" disabled={!definition}>
  <div class="fields"><Schedule schedules={shown.schedules} saved={saved.schedules} {set} /></div>
  <div class="fields"><Target target={shown.target} timeout={shown.timeout} {set} /></div>
  <!-- The steps of a workflow have their own retries. -->
  {#if !valueAt(shown, ['target', 'workflow'])}
    <div class="fields">
      <Field
        label="Attempts"
        inputmode="numeric"
        placeholder="4"
        value={retry('max_attempts')}
        set={(text) => set(['retry', 'max_attempts'], /^[1-9]\d{0,8}$/.test(text) ? Number(text) : text || undefined)}
      />
      <Field
        label="First retry after"
        placeholder="1s"
        value={retry('initial')}
        set={(text) => set(['retry', 'initial'], text || undefined)}
      />
      <Field
        label="Longest wait"
        placeholder="5m"
        value={retry('max')}
        set={(text) => set(['retry', 'max'], text || undefined)}
      />
    </div>
  {/if}
</fieldset>

<style>
  fieldset {
    min-width: 0;
    margin: 0;
    padding: 0;
    border: 0;
  }

  fieldset:disabled :global(:is(input, select, textarea)) {
    background: var(--sunken);
  }

  .fields {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(140px, 1fr));
    align-items: end;
    gap: 10px 12px;
    padding-bottom: 16px;
    border-bottom: 1px solid var(--border);
  }

  .fields :global(:is(input:not([type='checkbox']), select)) {
    width: 100%;
    min-width: 0;
    height: 32px;
  }

  .fields :global(.whole) {
    grid-column: 1 / -1;
  }
</style>
