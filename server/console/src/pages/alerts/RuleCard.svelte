<!-- @component A rule and its firing alerts. `children` are its buttons. -->
<script lang="ts">
  import type { Snippet } from 'svelte';

  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Prose from '../../components/Prose.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { count, plural } from '../../format/text';
  import { explanation } from '../../format/time';
  import { route } from '../../state/route.svelte';
  import { describeCondition, describeMatch, describeReceiver, labelPairs, subjectOf, type AlertRule } from './rules';

  let { rule, children }: { rule: AlertRule; children: Snippet } = $props();

  const { name, when, notify, firing, alerts, silenced_until, unsent, error, given_up } = $derived(rule);
  const facts = $derived({
    'Fires when': describeCondition(when),
    For: rule.for,
    Matches: describeMatch(rule),
    Notifies: notify ? describeReceiver(notify) : 'No receiver',
    Labels: labelPairs(rule.labels),
  });
</script>

<Card title="Rule {name}">
  {#snippet actions()}
    <Badge state={firing ? 'firing' : 'not_firing'} />
    {#if silenced_until}<Badge state="silenced" />{/if}
    {@render children()}
  {/snippet}
  {#if error}
    <p class="notice" data-tone="bad">{plural(unsent ?? 1, 'notification')} not sent: <Text value={error} /></p>
  {/if}
  {#if given_up && given_up.error !== error}
    <p class="notice">{plural(given_up.count, 'notification')} given up so far: <Text value={given_up.error} /></p>
  {/if}
  <dl class="facts">
    {#each Object.entries(facts).filter(([, value]) => value) as [title, value] (title)}
      <div>
        <dt>{title}</dt>
        <dd><Text {value} /></dd>
      </div>
    {/each}
    {#if silenced_until}
      <div>
        <dt>Silence ends</dt>
        <dd><Time isNext at={silenced_until} /></dd>
      </div>
    {/if}
  </dl>
  {#if alerts.length}
    <ul class="stack tight" aria-label="Firing alerts">
      {#each alerts as alert (subjectOf(alert).name)}
        {const subject = $derived(subjectOf(alert))}
        <li class="row">
          <a class="strong" href={route.to(subject.page, subject.query)}><Text value={subject.name} clip={28} /></a>
          <span class="muted grow"><Prose value={explanation(alert.summary)} /></span>
          <span class="muted"><Time at={alert.since} /></span>
        </li>
      {/each}
    </ul>
  {/if}
  {#if firing > alerts.length}<a href={route.to(['alerts', name])}>Show all {count(firing)} alerts</a>{/if}
</Card>

<style>
  .facts {
    grid-template-columns: repeat(auto-fill, minmax(220px, 1fr));
  }

  ul {
    margin: 0;
    padding: 0;
  }

  li {
    gap: 0 16px;
    padding-top: 8px;
    border-top: 1px solid var(--border);
  }
</style>
