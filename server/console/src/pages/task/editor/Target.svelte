<!-- @component The form's fields for a target. -->
<script lang="ts">
  import { isFields, toJson, valueAt } from '../../../format/json';
  import { session } from '../../../state/session.svelte';
  import Field from './Field.svelte';
  import type { Setter } from './Form.svelte';

  let { target, timeout, set }: { target: unknown; timeout: unknown; set: Setter } = $props();

  const KINDS = [
    { kind: 'queue', name: 'Queue', initial: { name: '' } },
    { kind: 'http', name: 'Webhook', initial: { url: '' } },
    { kind: 'exec', name: 'Command', initial: { argv: [''] } },
    {
      kind: 'workflow',
      name: 'Workflow',
      initial: {
        steps: {
          first: { target: { queue: { name: 'jobs' } } },
          second: { needs: ['first'], target: { queue: { name: 'jobs' } } },
        },
      },
    },
  ];
  const METHODS = ['POST', 'GET', 'PUT', 'PATCH', 'DELETE'];

  const kind = $derived(KINDS.find(({ kind }) => isFields(target) && kind in target)?.kind ?? 'other');
  const get = (field: string): unknown => valueAt(target, [kind, field]);
  const argv = $derived([get('argv') ?? []].flat());
  /** What each kind last was, so that a look at another kind loses nothing. */
  let earlier = $state.raw<Record<string, unknown>>({});

  function choose(chosen: string): void {
    earlier = { ...earlier, [kind]: target };
    // The node writes the default timeout of the old kind into a definition. The new kind has its own.
    const defaultTimeout = kind === 'http' ? '10m' : valueAt(target, ['publish']) ? '30s' : '1d';
    if (timeout === defaultTimeout) set(['timeout'], undefined);
    set(['target'], earlier[chosen] ?? { [chosen]: KINDS.find(({ kind }) => kind === chosen)?.initial });
  }
</script>

<label class="field">
  <span>Target</span>
  <select bind:value={() => kind, choose}>
    {#each KINDS as { kind: value, name } (value)}
      <option {value} disabled={value === 'exec' && !session.may('exec')}>{name}</option>
    {/each}
    {#if kind === 'other' || earlier.other}<option value="other">As written below</option>{/if}
  </select>
</label>
{#if kind === 'queue'}
  <Field label="Queue" value={get('name')} set={(text) => set(['target', kind, 'name'], text)} />
{:else if kind === 'http'}
  <label class="field">
    <span>Method</span>
    <select bind:value={() => get('method') ?? 'POST', (method) => set(['target', kind, 'method'], method)}>
      {#each new Set([...METHODS, get('method') ?? 'POST']) as method (method)}<option>{method}</option>{/each}
    </select>
  </label>
  <div class="whole">
    <Field label="URL" inputmode="url" value={get('url')} set={(text) => set(['target', kind, 'url'], text)} />
  </div>
{:else if kind === 'exec'}
  {#each argv as argument, index (index)}
    <div class="row whole argument">
      <label class="field grow">
        <span>{index ? `Argument ${index}` : get('shell') ? 'Shell script' : 'Program, with its path'}</span>
        <!-- An <input> would drop the line breaks of a script. -->
        <textarea
          rows="1"
          spellcheck="false"
          autocapitalize="off"
          value={typeof argument === 'string' ? argument : toJson(argument)}
          oninput={(event) => set(['target', kind, 'argv', index], event.currentTarget.value)}></textarea>
      </label>
      {#if index}
        <button aria-label="Remove argument {index}" onclick={() => set(['target', kind, 'argv', index], undefined)}>
          Remove
        </button>
      {/if}
    </div>
  {/each}
  <div class="whole">
    <button class="small" onclick={() => set(['target', kind, 'argv', argv.length], '')}>Add an argument</button>
  </div>
{/if}

<style>
  .argument {
    align-items: end;
  }

  textarea {
    max-height: 200px;
    padding-block: 5px;
    field-sizing: content;
  }
</style>
