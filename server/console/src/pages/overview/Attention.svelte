<script lang="ts">
  import type { Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Prose from '../../components/Prose.svelte';
  import RunStrip from '../../components/RunStrip.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import type { Tone } from '../../format/states';
  import { plural, visible } from '../../format/text';
  import { explanation } from '../../format/time';
  import { route } from '../../state/route.svelte';
  import { subjectOf, type AlertRule } from '../alerts/rules';
  import type { Finding } from './checks';
  import { SHOWN, type Failing, type Stuck } from './problems';

  type Props = {
    failing: Failing[];
    late?: Schemas['TaskView'][];
    stuck?: Stuck[];
    cluster?: Schemas['ClusterView'];
    firing: AlertRule[];
    sources: Schemas['SourceView'][];
    findings: Finding[];
    /** Whether the searches for failing, late and stuck work have all reached their end. */
    isComplete: boolean;
  };
  let { failing, late = [], stuck = [], cluster, firing, sources, findings, isComplete }: Props = $props();

  type Problem = {
    kind: string;
    tone: Tone;
    name: string;
    page: string[];
    query?: Record<string, string>;
    cause: string;
    at?: string | null;
    runs?: Schemas['RecentRun'][];
  };

  const HELD: Problem = {
    kind: 'held',
    tone: 'bad',
    name: 'Cluster',
    page: ['cluster'],
    cause: 'It was restored, and fires nothing until it is resumed.',
  };

  const HELD_RUNS = { state: 'pending,retrying' };

  /** Keeps the first problems, and counts the others in a row that leads to their list. */
  function shortened(all: Problem[], noun: string, page: string[], query?: Problem['query']): Problem[] {
    const next = all[SHOWN];
    if (!next) return all;
    const name = plural(all.length - SHOWN, `more ${noun}`);
    return [...all.slice(0, SHOWN), { ...next, name, page, query, cause: '' }];
  }

  const machines = $derived(
    findings
      .filter(({ kind }) => kind === 'worker')
      .map(({ name, message }): Problem => ({
        kind: 'lost',
        tone: 'bad',
        name: `Machine ${name}`,
        page: ['machines'],
        query: { search: name },
        cause: explanation(message),
      })),
  );
  const queues = $derived(
    findings
      .filter(({ kind }) => kind === 'queue')
      .map(({ name, message }): Problem => ({
        kind: 'waiting',
        tone: 'bad',
        name: `Queue ${name}`,
        page: ['queues', name],
        cause: explanation(message),
      })),
  );
  const breakers = $derived(
    findings
      .filter(({ kind }) => kind === 'breaker')
      .map(({ name, message }): Problem => ({
        kind: 'open',
        tone: 'bad',
        name: `Breaker ${name}`,
        page: ['runs'],
        query: HELD_RUNS,
        cause: explanation(message),
      })),
  );
  const problems: Problem[] = $derived([
    ...(cluster?.held ? [HELD] : []),
    ...firing.slice(0, SHOWN).map(({ name, firing, silenced_until, alerts: [first] }): Problem => ({
      kind: silenced_until ? 'silenced' : 'firing',
      tone: silenced_until ? 'warning' : 'bad',
      name: `Alert ${name}`,
      page: ['alerts', name],
      cause: first
        ? `${subjectOf(first).name}${firing > 1 ? ` and ${firing - 1} more` : ''}: ${explanation(first.summary)}`
        : '',
      at: first?.since,
    })),
    ...(cluster?.nodes ?? [])
      .filter((node) => !node.up && !node.answers)
      .map(({ id }): Problem => ({
        kind: 'down',
        tone: 'bad',
        name: `Node ${id}`,
        page: ['cluster'],
        cause: 'It delivers no runs.',
      })),
    ...shortened(machines, 'machine', ['machines'], { state: 'lost' }),
    ...shortened(queues, 'queue', ['queues']),
    ...shortened(breakers, 'breaker', ['runs'], HELD_RUNS),
    ...sources.slice(0, SHOWN).map(({ name, error, failing_since }): Problem => ({
      kind: 'failing',
      tone: 'bad',
      name: `Source ${name}`,
      page: ['events'],
      query: { tab: 'sources', search: name },
      cause: error ?? 'It reads nothing.',
      at: failing_since,
    })),
    ...failing.slice(0, SHOWN).map(({ name, status, error }): Problem => ({
      kind: 'failing',
      tone: 'bad',
      name,
      page: ['tasks', name],
      cause: `${plural(status?.consecutive_failures ?? 0, 'failure')} in a row${error ? `: ${error}` : ''}`,
      at: status?.last_finished_at,
      runs: status?.recent_runs,
    })),
    ...late.slice(0, SHOWN).map(({ name, next }): Problem => ({
      kind: 'late',
      tone: 'warning',
      name,
      page: ['tasks', name],
      cause: 'It is due, and has not fired.',
      at: next?.due_at,
    })),
    ...stuck.slice(0, SHOWN).map(({ id, task, why, fired_at }): Problem => ({
      kind: 'stuck',
      tone: 'warning',
      name: task ?? id,
      page: ['runs', id],
      cause: explanation(why ?? ''),
      at: fired_at,
    })),
  ]);
</script>

{#if problems.length}
  <Card title="Needs attention">
    <ul>
      {#each problems as { kind, tone, name, page, query, cause, at, runs }, index (index)}
        <li>
          <span><Badge state={kind} {tone} /></span>
          <a class="strong" href={route.to(page, query)}><Text value={name} clip={28} /></a>
          <span class="muted cause" title={visible(cause)}><Prose value={cause} /></span>
          <span class="wide-only">
            {#if runs}<RunStrip {runs} />{/if}
          </span>
          <span class="muted number wide-only">
            {#if at}<Time {at} />{/if}
          </span>
        </li>
      {/each}
    </ul>
  </Card>
{:else if isComplete}
  <p class="notice strong" data-tone="good">Nothing is failing, late or stuck.</p>
{:else}
  <p class="notice">No problem was found so far, but not all tasks and runs have been searched.</p>
{/if}

<style>
  ul {
    display: grid;
    grid-template-columns: auto auto minmax(0, 1fr) auto minmax(86px, auto);
    gap: 0 16px;
    margin: 0 0 -8px;
    padding: 0;
  }

  li {
    display: grid;
    grid-column: 1 / -1;
    grid-template-columns: subgrid;
    align-items: center;
    padding-block: 9px;
    border-top: 1px solid var(--border);
  }

  .cause {
    overflow: hidden;
    text-overflow: ellipsis;
    white-space: nowrap;
  }

  @media (max-width: 760px) {
    ul {
      grid-template-columns: auto minmax(0, 1fr);
    }

    .cause {
      display: -webkit-box;
      grid-column: 1 / -1;
      -webkit-box-orient: vertical;
      -webkit-line-clamp: 3;
      line-clamp: 3;
      white-space: normal;
    }
  }
</style>
