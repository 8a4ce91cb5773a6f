<!--
  @component Edits a definition. The text is the one copy of the edit: the form reads it and writes to it. The node checks
  it, and computes its next occurrences, as the user types. Without a `task`, saving creates one.
-->
<script lang="ts">
  import { untrack } from 'svelte';

  import { api, ApiError, call, textOf, type Schemas } from '../../../api/client';
  import { definitionOf, permissionToWrite, SET_LABEL, taskOfFile } from '../../../api/definition';
  import Card from '../../../components/Card.svelte';
  import Code from '../../../components/Code.svelte';
  import Text from '../../../components/Text.svelte';
  import { differences, merge, withEscapesOf, type Fields } from '../../../format/json';
  import { fromYaml, setInYaml, toYaml } from '../../../format/yaml';
  import { drafts, type Base, type Draft } from '../../../state/drafts.svelte';
  import { act, announce } from '../../../state/messages.svelte';
  import { route } from '../../../state/route.svelte';
  import { session } from '../../../state/session.svelte';
  import Differences from '../Differences.svelte';
  import Form from './Form.svelte';
  import Occurrences from './Occurrences.svelte';
  import Steps from './Steps.svelte';
  import TextEditor from './TextEditor.svelte';

  /** Without a `name`, the user enters one. */
  let { name: givenName = '', task }: { name?: string; task?: Schemas['TaskView'] } = $props();

  type Checked = { text: string; body?: Schemas['TaskSpec']; preview?: Schemas['Preview']; error?: string };

  /** The fields that decide when a task fires. */
  const TIMING = /^(schedules|start_at|end_at|jitter|remaining)/;
  const EXAMPLE = {
    schedules: [{ cron: '0 9 * * mon-fri', time_zone: Intl.DateTimeFormat().resolvedOptions().timeZone }],
    target: { queue: { name: 'reports' } },
  };

  const ns = route.ns;
  const stored = $derived<Fields>(task ? definitionOf(task) : EXAMPLE);
  const latest = (): Base => ({ text: toYaml(stored), id: task?.id, version: task?.version });
  const unedited = (base = latest()): Draft => ({ ns, task: givenName, newName: '', text: base.text, base });

  let draft = $state.raw(untrack(() => drafts.get(ns, givenName) ?? unedited()));
  let checked = $state.raw<Checked>();
  let isSaving = $state(false);
  const { text, base } = $derived(draft);
  const name = $derived(givenName || draft.newName.trim());
  const version = $derived(task?.version);
  const mayEdit = $derived(session.may('write') && session.may(permissionToWrite(stored)));
  const isEdited = $derived(text !== base.text || !!draft.newName);
  const isOutdated = $derived(!!task && (task.id !== base.id || task.version > (base.version ?? 0)));
  const baseText = $derived(base.text);
  const original = $derived(fromYaml(baseText));
  const isOffline = $derived(!!session.outage);
  const body = $derived(checked?.text === text ? checked.body : undefined);
  /** The text's value, unless it has a syntax error. */
  const fields = $derived.by(() => {
    try {
      return fromYaml(text);
    } catch {
      return undefined;
    }
  });

  function update(change: Partial<Draft>): void {
    draft = { ...draft, ...change };
    drafts.put(draft);
  }

  // Another user's change replaces the text only while it is unedited.
  $effect(() => {
    if (isOutdated && !isEdited) untrack(() => update(unedited()));
  });

  async function check(text: string): Promise<Checked> {
    try {
      const body = taskOfFile(fromYaml(text), task?.name ?? name, !task) as Schemas['TaskSpec'];
      const params = { path: { ns }, query: { count: 5 } };
      // The name decides the jitter, and what `~` stands for in a cron expression.
      const named = { ...body, id: task?.id, name: task?.name ?? (name || undefined) };
      const preview = await call(api.POST('/v1/namespaces/{ns}/preview', { params, body: named }));
      if (task && !differences(stored, body).some(({ path }) => TIMING.test(path))) {
        // An interval that stays the same still counts from when it was set.
        const own = { ...params, path: { ns, name } };
        preview.items = (await call(api.GET('/v1/namespaces/{ns}/tasks/{name}/preview', { params: own }))).items;
      }
      return { text, body, preview };
    } catch (error) {
      if (error instanceof ApiError) session.observe(error);
      return { text, error: error instanceof ApiError ? error.messageWithField : (error as Error).message };
    }
  }

  $effect(() => {
    // The end of an outage checks the text again.
    void [name, version, isOffline];
    const typed = text;
    let isWanted = true;
    const timer = setTimeout(() => check(typed).then((result) => isWanted && (checked = result)), 250);
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  });

  async function save(definition: Schemas['TaskSpec']): Promise<string> {
    const [saved, path, isNew] = [text, { ns, name }, !task];
    // A task that was created again restarts its version numbers.
    if (task && task.id !== base.id) throw new Error('The task was deleted and created again, so nothing was saved.');
    const header = isNew ? { 'If-None-Match': '*' as const } : { 'If-Match': `"${base.version}"` };
    const body = withEscapesOf(task ? textOf(task) : '', definition) as unknown as Schemas['TaskSpec'];
    isSaving = true;
    const written = await call(api.PUT('/v1/namespaces/{ns}/tasks/{name}', { params: { path, header }, body })).finally(
      () => (isSaving = false),
    );
    written.warnings?.forEach(({ message }) => announce(message, 'warning'));
    // What was typed while the node answered is an edit of the new version.
    const typed = drafts.get(ns, givenName)?.text ?? draft.text;
    const next = { ...unedited({ text: saved, id: written.id, version: written.version }), text: typed };
    if (givenName) {
      update(next);
    } else {
      update(unedited());
      drafts.put({ ...next, task: path.name });
      route.go(route.to(['tasks', path.name], {}, ns));
    }
    return written.change === 'unchanged' ? 'Nothing has changed.' : `Saved version ${written.version}.`;
  }
</script>

{#if task?.labels?.[SET_LABEL]}
  <p class="notice" data-tone="warning">
    This task belongs to the set <strong><Text value={task.labels[SET_LABEL]} /></strong>. The next
    <code>campanile apply</code> of its files undoes any change that is made here.
  </p>
{/if}
{#if !task && base.id}
  <p class="notice" data-tone="warning">The task was deleted while you edited it. You can create it again.</p>
{:else if isOutdated && isEdited}
  <Card title="Changed by someone else">
    {#snippet actions()}
      <button
        class="small"
        disabled={!fields}
        onclick={() => update({ base: latest(), text: toYaml(merge(original, fields, stored) as Fields) })}
      >
        Merge with my changes
      </button>
    {/snippet}
    <p class="notice" data-tone="warning">
      Version {version} was written meanwhile. Merge it with your changes, or discard yours. Where both change a value, a
      merge keeps yours.
    </p>
    <Differences before={original} after={stored} />
  </Card>
{/if}

<div class="columns">
  <Card title="Definition">
    {#snippet actions()}
      {#if isEdited}<button class="small" onclick={() => update(unedited())}>Discard</button>{/if}
      {#if mayEdit}
        <button
          class="small primary"
          disabled={!body || !name || isSaving || (!!task && !isEdited)}
          onclick={() => body && act(() => save(body))}
        >
          {task ? 'Save' : 'Create'}
        </button>
      {/if}
    {/snippet}
    {#if mayEdit}
      {#if !givenName}
        <label class="field">
          <span>Name</span>
          <input
            required
            placeholder="daily-report"
            spellcheck="false"
            autocapitalize="off"
            bind:value={() => draft.newName, (newName) => update({ newName })}
          />
        </label>
      {/if}
      <Form definition={fields} set={(path, value) => update({ text: setInYaml(text, path, value) })} />
      <TextEditor {text} isInvalid={!!checked?.error} onchange={(text) => update({ text })} />
    {:else}
      <Code label="Definition as YAML" {text} />
    {/if}
  </Card>
  <div>
    <div class="stack results">
      <Occurrences {...checked} />
      {#if task && isEdited && checked?.body}
        <Card title="Changes"><Differences before={original} after={checked.body} /></Card>
      {/if}
      {#if checked?.body && 'workflow' in checked.body.target}<Steps workflow={checked.body.target.workflow} />{/if}
    </div>
  </div>
</div>

<style>
  /* Save stays in view beside a long text. */
  .columns > :global(section > header) {
    position: sticky;
    top: 0;
    z-index: 1;
    border-radius: var(--radius) var(--radius) 0 0;
    background: var(--surface);
  }

  .results {
    position: sticky;
    top: 16px;
  }
</style>
