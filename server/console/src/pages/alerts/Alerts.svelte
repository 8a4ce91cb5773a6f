<!-- @component The alert rules, each with its first alerts. With a `name`, that one rule with all of its alerts. -->
<script lang="ts">
  import { Plus } from 'lucide';

  import { api, call } from '../../api/client';
  import Action from '../../components/Action.svelte';
  import Card from '../../components/Card.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import Empty from '../../components/Empty.svelte';
  import Filter from '../../components/Filter.svelte';
  import Icon from '../../components/Icon.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import PageHeader from '../../components/PageHeader.svelte';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import EditRule from './EditRule.svelte';
  import RuleCard from './RuleCard.svelte';
  import { firingFirst, type AlertRule } from './rules';

  let { name }: { name?: string } = $props();

  const ns = route.ns;
  const about = (name: string) => ({ params: { path: { ns, name } } });
  const rules = new Live(async () =>
    name
      ? [await call(api.GET('/v1/namespaces/{ns}/alerts/{name}', about(name)))]
      : firingFirst((await call(api.GET('/v1/namespaces/{ns}/alerts', { params: { path: { ns } } }))).items),
  );
  const search = $derived(route.get('search').trim().toLowerCase());
  // The dialogs are outside the list, because a poll that moves an open dialog would end its modal state.
  let dialog = $state.raw<{ kind: 'new' } | { kind: 'edit' | 'silence' | 'delete'; rule: AlertRule }>();
  let span = $state('1h');
  const onclose = () => (dialog = undefined);

  async function silence(rule: string): Promise<string> {
    const body = { for: span.trim() };
    await call(api.POST('/v1/namespaces/{ns}/alerts/{name}/silence', { ...about(rule), body }));
    return `Silenced ${rule} for ${body.for}.`;
  }

  async function endSilence(rule: string): Promise<string> {
    await call(api.DELETE('/v1/namespaces/{ns}/alerts/{name}/silence', about(rule)));
    return `Ended the silence of ${rule}.`;
  }

  async function remove(rule: string): Promise<string> {
    const ownPage = name && route.path;
    await call(api.DELETE('/v1/namespaces/{ns}/alerts/{name}', about(rule)));
    if (ownPage === route.path) route.go(route.to(['alerts']));
    return `Deleted ${rule}.`;
  }
</script>

<PageHeader title={name ?? 'Alerts'} parents={name ? [{ name: 'Alerts', href: route.to(['alerts']) }] : []}>
  {#snippet actions()}
    {#if !name && session.may('write')}
      <button class="primary" onclick={() => (dialog = { kind: 'new' })}><Icon icon={Plus} />New rule</button>
    {/if}
  {/snippet}
</PageHeader>

{#if !name && (search || rules.value?.length)}
  <div class="row" role="search"><Filter label="Search by name" name="search" grow /></div>
{/if}

<Loaded data={rules}>
  {#snippet children(items)}
    {#each items.filter(({ name }) => name.toLowerCase().includes(search)) as rule (rule.name)}
      <RuleCard {rule}>
        {#if session.may('write')}
          {#if rule.silenced_until}
            <Action class="small" write={() => endSilence(rule.name)}>End silence</Action>
          {:else}
            <button class="small" onclick={() => (dialog = { kind: 'silence', rule })}>Silence</button>
          {/if}
          <button class="small" onclick={() => (dialog = { kind: 'edit', rule })}>Edit</button>
          <button class="small danger" onclick={() => (dialog = { kind: 'delete', rule })}>Delete</button>
        {/if}
      </RuleCard>
    {:else}
      <Card title="Rules" hideTitle table>
        {#if items.length}
          <Empty title="No rule matches"><a href={route.with({ search: undefined })}>Clear the filter</a></Empty>
        {:else}
          <Empty title="No alert rules" command="campanile alert put failing --when consecutive_failures=3">
            A rule watches tasks, queues or nodes, and can notify a webhook, Slack, DingTalk or Alertmanager:
          </Empty>
        {/if}
      </Card>
    {/each}
  {/snippet}
</Loaded>

{#if dialog?.kind === 'new'}
  <EditRule {onclose} />
{:else if dialog?.kind === 'edit'}
  <EditRule rule={dialog.rule} {onclose} />
{:else if dialog?.kind === 'silence'}
  {const rule = $derived(dialog.rule.name)}
  <Dialog title="Silence {rule}" action="Silence" submit={() => silence(rule)} {onclose}>
    <label class="field"><span>For</span><input required autocapitalize="off" bind:value={span} /></label>
    <p class="muted">
      A span such as 30m, 8h or 7d. The rule sends no notifications or events meanwhile. An alert that fires is
      announced when the silence ends, if it is still firing.
    </p>
  </Dialog>
{:else if dialog}
  {const rule = $derived(dialog.rule.name)}
  <Dialog title="Delete {rule}?" action="Delete" danger submit={() => remove(rule)} {onclose}>
    <p>Its alerts are deleted too. No notification is sent for them.</p>
  </Dialog>
{/if}
