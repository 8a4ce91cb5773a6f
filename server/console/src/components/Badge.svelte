<!-- @component A state, in its color. -->
<script lang="ts">
  import { toneOf, type Tone } from '../format/states';
  import { sentenceCase } from '../format/text';

  let { state, tone }: { state: string; tone?: Tone } = $props();
</script>

<span data-tone={tone ?? toneOf(state)}>{sentenceCase(state)}</span>

<style>
  span {
    display: inline-flex;
    align-items: center;
    gap: 6px;
    padding: 1px 9px 1px 8px;
    border-radius: 99px;
    background: var(--tone-soft);
    color: var(--tone);
    font-size: 12px;
    font-weight: 550;
    white-space: nowrap;
  }

  span::before {
    content: '';
    width: 6px;
    height: 6px;
    border-radius: 50%;
    background: var(--tone-mark);
  }
</style>
