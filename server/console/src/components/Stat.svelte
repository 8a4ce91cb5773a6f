<!-- @component A count that links to what it counts. It has its tone only if it is not zero. -->
<script lang="ts">
  import type { Tone } from '../format/states';
  import { count } from '../format/text';

  type Props = { label: string; value: number | undefined; atLeast?: boolean; hint: string; href: string; tone?: Tone };
  let { label, value, atLeast = false, hint, href, tone }: Props = $props();
</script>

<a {href} data-tone={value ? tone : undefined}>
  <span class="strong">{label}</span>
  <span class={['value', { toned: value && tone }]}>
    {value === undefined ? '–' : count(value)}{atLeast ? '+' : ''}
  </span>
  <span class="muted hint">{hint}</span>
</a>

<style>
  a {
    display: grid;
    align-content: start;
    padding: 12px 16px;
    border: 1px solid var(--border);
    border-radius: var(--radius);
    background: var(--surface);
    color: inherit;
  }

  a:hover {
    border-color: var(--tone-mark);
    text-decoration: none;
  }

  .value {
    font-size: 28px;
    font-variant-numeric: tabular-nums;
    font-weight: 650;
    letter-spacing: -0.02em;
    line-height: 1.3;
  }

  .hint {
    font-size: 12px;
  }
</style>
