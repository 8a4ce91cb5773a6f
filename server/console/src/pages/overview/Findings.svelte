<!-- @component What `campanile doctor` finds in a namespace's definitions, alert rules and dead letters. -->
<script lang="ts">
  import type { Listed } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Prose from '../../components/Prose.svelte';
  import Text from '../../components/Text.svelte';
  import { plural, sentenceCase } from '../../format/text';
  import { explanation } from '../../format/time';
  import type { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import type { AlertRule } from '../alerts/rules';
  import { needsAttention, type Finding } from './checks';

  type Props = { data: Live<Listed<Finding>>; rules?: AlertRule[]; evicted?: number };
  let { data, rules = [], evicted = 0 }: Props = $props();

  const SHOWN = 5;

  const isProblem = ({ code }: Finding): boolean => code.startsWith('backup_');
  const findings: Finding[] = $derived(
    [
      ...rules.flatMap(({ name, error }) =>
        error ? [{ kind: 'alert', name, code: '', message: `it cannot notify: ${error}` }] : [],
      ),
      ...(evicted
        ? [
            {
              kind: 'quota',
              name: 'dead_letters',
              code: '',
              message: `it has evicted ${plural(evicted, 'dead letter')} so far; replay or purge them sooner, or raise it`,
            },
          ]
        : []),
      ...(data.value?.items.filter((finding) => !needsAttention(finding)) ?? []),
    ].sort((a, b) => Number(isProblem(b)) - Number(isProblem(a))),
  );
  let showsAll = $state(false);

  function linkTo({ kind, name }: Finding): string {
    if (['task', 'calendar', 'alert', 'queue'].includes(kind)) return route.to([`${kind}s`, name]);
    if (kind === 'worker') return route.to(['machines'], { search: name });
    if (kind === 'concurrency') return route.to(['runs'], { state: 'running' });
    if (kind === 'quota') return route.to(['access']);
    return route.to(['events'], kind === 'event' ? {} : { tab: `${kind}s` });
  }
</script>

{#if findings.length || data.value?.more || data.error}
  <Card title="Findings">
    {#snippet actions()}<span class="muted"><code>campanile doctor</code> also checks the nodes</span>{/snippet}
    <ul>
      {#each showsAll ? findings : findings.slice(0, SHOWN) as finding, index (index)}
        <li>
          <Badge state={isProblem(finding) ? 'problem' : 'warning'} tone={isProblem(finding) ? 'bad' : 'warning'} />
          <a class="strong" href={linkTo(finding)}>
            <Text value="{sentenceCase(finding.kind)} {finding.name}" clip={32} />
          </a>
          <span class="muted"><Prose value={explanation(finding.message)} /></span>
        </li>
      {/each}
    </ul>
    {#if !showsAll && findings.length > SHOWN}
      <div>
        <button class="small" onclick={() => (showsAll = true)}>Show all {plural(findings.length, 'finding')}</button>
      </div>
    {/if}
    {#if data.error}
      <p class="notice" data-tone="warning">
        The definitions could not be checked: <Text value={data.error.message} />
      </p>
    {:else if data.value?.more}
      <p class="muted">Not all tasks were checked, so there may be more.</p>
    {/if}
  </Card>
{/if}

<style>
  ul {
    display: grid;
    grid-template-columns: auto auto minmax(0, 1fr);
    gap: 0 16px;
    margin: 0 0 -8px;
    padding: 0;
  }

  li {
    display: grid;
    grid-column: 1 / -1;
    grid-template-columns: subgrid;
    align-items: start;
    padding-block: 9px;
    border-top: 1px solid var(--border);
  }

  @media (max-width: 760px) {
    ul {
      grid-template-columns: auto minmax(0, 1fr);
    }

    span {
      grid-column: 1 / -1;
    }
  }
</style>
