<!-- @component A titled section. With `table`, its content has no padding and scrolls sideways if it must. -->
<script lang="ts">
  import type { Snippet } from 'svelte';

  import { visible } from '../format/text';

  type Props = { title: string; hideTitle?: boolean; table?: boolean; actions?: Snippet; children: Snippet };
  let { title, hideTitle = false, table = false, actions, children }: Props = $props();
</script>

<section aria-label={visible(title)}>
  <header class={['row', { 'visually-hidden': hideTitle }]}>
    <h2>{visible(title)}</h2>
    {#if actions}<div class="row">{@render actions()}</div>{/if}
  </header>
  <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
  <div class={[table ? 'table' : 'body stack', { untitled: hideTitle }]} tabindex={table ? 0 : undefined}>
    {@render children()}
  </div>
</section>

<style>
  section {
    position: relative;
    min-width: 0;
    border: 1px solid var(--border);
    border-radius: var(--radius);
    background: var(--surface);
  }

  header:not(.visually-hidden) {
    justify-content: space-between;
    min-height: 46px;
    padding: 10px 16px 4px;
  }

  .body {
    padding: 6px 16px 16px;
  }

  .body.untitled {
    padding-top: 16px;
  }

  .table {
    position: relative;
    overflow-x: auto;
    border-radius: var(--radius);
    /* A shadow marks each edge with more behind it. At the table's ends, a cover that scrolls with it hides that. */
    background:
      linear-gradient(var(--surface) 0 0) left / 16px 100% no-repeat local,
      linear-gradient(var(--surface) 0 0) right / 16px 100% no-repeat local,
      linear-gradient(to right, var(--border-strong), transparent) left / 14px 100% no-repeat,
      linear-gradient(to left, var(--border-strong), transparent) right / 14px 100% no-repeat;
  }
</style>
