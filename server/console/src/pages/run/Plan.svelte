<!-- @component What a retry would do. With `canChoose`, each step can be named in `from` or in `keep`. -->
<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Prose from '../../components/Prose.svelte';
  import Text from '../../components/Text.svelte';
  import type { Tone } from '../../format/states';
  import { count, plural, visible } from '../../format/text';
  import { CONTROLS } from './plan';

  type Props = {
    plan?: Schemas['RetryPlan'];
    choices: Map<string, string>;
    canChoose: boolean;
    /** Puts a sentence of the node into the words of the dialog. */
    reword: (advice: string) => string;
  };
  let { plan, choices, canChoose, reword }: Props = $props();

  const SHOWN = 50;
  const TONES: Record<string, Tone> = { keep: 'good', run: 'active', skip: 'neutral', stop: 'bad' };

  let search = $state('');
  const planned = $derived(Map.groupBy(plan?.steps ?? [], ({ step }) => step));
  // A choice stays listed even if it leads to no plan, so that it can be taken back.
  const names = $derived(
    new Set([...planned.keys(), ...[...choices.keys()].filter((name) => canChoose && choices.get(name))]),
  );
  const found = $derived.by(() => {
    const wanted = search.trim();
    const matches = [...names].filter((name) => name.includes(wanted));
    // The plan leaves out the steps of a child workflow that it keeps as a whole.
    return canChoose && /.\/./.test(wanted) && !names.has(wanted) ? [...matches, wanted] : matches;
  });
</script>

{#if canChoose || names.size > SHOWN || search}
  <label class="field">
    <span>Search the plan</span>
    <input
      placeholder={canChoose ? 'STEP, or STEP/NAME in a child workflow' : ''}
      bind:value={search}
      onkeydown={(event) => event.key === 'Enter' && event.preventDefault()}
    />
  </label>
{/if}
{#if found.length}
  <table aria-label="Plan">
    <tbody>
      {#each found.slice(0, SHOWN) as name (name)}
        <tr>
          <td><Text value={name} clip={18} /></td>
          <td class="action">
            {#each planned.get(name) ?? [] as { action, items, why }, index (index)}
              <p class="muted">
                <Badge state={action} tone={TONES[action] ?? 'warning'} />
                <Prose value={[items && plural(items, 'item'), why && reword(why)].filter(Boolean).join(': ')} />
              </p>
            {/each}
          </td>
          {#if canChoose}
            <td>
              <select
                aria-label="Step {visible(name)}"
                bind:value={() => choices.get(name) ?? '', (choice) => choices.set(name, choice)}
              >
                <option value="">As planned</option>
                <option value="from">{CONTROLS.from}</option>
                <option value="keep">{CONTROLS.keep}</option>
              </select>
            </td>
          {/if}
        </tr>
      {/each}
    </tbody>
  </table>
{/if}
{#if found.length > SHOWN}<p class="muted">And {count(found.length - SHOWN)} more.</p>{/if}
{#each plan?.warnings ?? [] as { message }, index (index)}
  <p class="notice" data-tone="warning"><Prose value={reword(message)} /></p>
{/each}
{#if plan?.refusal}
  <p class="notice" data-tone="bad" role="status">
    This retry would be refused: <Prose value={reword(plan.refusal)} />
  </p>
{/if}

<style>
  td {
    padding-inline: 0 8px;
  }

  select {
    min-width: max-content;
  }

  /* The explanation gets a line of its own. */
  @media (max-width: 560px) {
    tr {
      display: grid;
      grid-template-columns: minmax(0, 1fr) auto;
      align-items: center;
      border-top: 1px solid var(--border);
    }

    td {
      border: 0;
    }

    .action {
      grid-area: 2 / 1 / auto / -1;
      padding-top: 0;
      overflow-wrap: anywhere;
    }
  }
</style>
