<!-- @component Edits a rule as YAML. Without a `rule`, saving creates one. -->
<script lang="ts">
  import { api, call, type Schemas } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import { route } from '../../state/route.svelte';
  import type { Answer } from '../../state/writes.svelte';
  import type { AlertRule } from './rules';

  let { rule, onclose }: { rule?: AlertRule; onclose: () => void } = $props();

  const EXAMPLE = `when:
  consecutive_failures: 3
# match:
#   labels: {team: billing}
# notify:
#   url: https://hooks.slack.com/services/{{ secrets.SLACK }}
#   format: slack
`;
  const CONDITIONS = `consecutive_failures: 3
failure_rate: {ratio: 0.5, runs: 10}
missed: true
not_started_within: 5m
not_finished_within: 1h
no_success_for: 1d
lateness: 30s
anomaly: {deviations: 5, runs: 30}
unfired_events: 1h
unsettled: true
approval_waiting: 4h
queue_age: 10m
worker_lost: 5m
node_down: 1m
source_faults: 1h
hook_refusals: 1h
problems: true`;

  const yaml = import('../../format/yaml');
  let newName = $state('');
  let text = $state<string>();
  let isUnavailable = $state(false);

  yaml.then(
    ({ toYaml }) =>
      (text = rule
        ? toYaml({ when: rule.when, for: rule.for, match: rule.match, notify: rule.notify, labels: rule.labels })
        : EXAMPLE),
    () => (isUnavailable = true),
  );

  async function submit(): Promise<Answer> {
    const path = { ns: route.ns, name: rule?.name ?? newName.trim() };
    const isNew = !rule;
    const body = (await yaml).fromYaml(text ?? '', 'a condition in `when`') as Schemas['AlertSpec'];
    if (isNew) {
      // The API has no conditional write for rules.
      const { items } = await call(api.GET('/v1/namespaces/{ns}/alerts', { params: { path } }));
      if (items.some(({ name }) => name === path.name))
        throw new Error('A rule with this name exists. Choose another.');
    }
    const { change, warnings } = await call(api.PUT('/v1/namespaces/{ns}/alerts/{name}', { params: { path }, body }));
    return { done: change === 'unchanged' ? 'Nothing has changed.' : `Saved ${path.name}.`, warnings };
  }
</script>

<Dialog
  title={rule ? `Edit ${rule.name}` : 'New rule'}
  action={rule ? 'Save' : 'Create'}
  disabled={!text}
  {submit}
  {onclose}
>
  {#if isUnavailable}<p class="notice" data-tone="bad" role="alert">The editor could not be loaded.</p>{/if}
  {#if !rule}
    <label class="field">
      <span>Name</span>
      <input
        required
        pattern=".*\S.*"
        placeholder="failing"
        spellcheck="false"
        autocapitalize="off"
        bind:value={newName}
      />
    </label>
  {/if}
  <label class="field">
    <span>Rule as YAML or JSON</span>
    <textarea rows="10" spellcheck="false" autocapitalize="off" disabled={text === undefined} bind:value={text}
    ></textarea>
  </label>
  <details>
    <summary>Conditions</summary>
    <pre>{CONDITIONS}</pre>
  </details>
</Dialog>
