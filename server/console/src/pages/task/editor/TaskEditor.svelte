<!--
  @component Edits a definition. The text is the one copy of the edit: the form reads it and writes to it. The node checks
  it, and computes its next occurrences, as the user types. Without a `task`, saving creates one.
-->
<script lang="ts">
  import { untrack } from 'svelte';

  import { api, ApiError, call, textOf, type Schemas } from '../../../api/client';
  import { definitionOf, permissionToWrite, SET_LABEL, taskOfFile } from '../../../api/definition';
  import Action from '../../../components/Action.svelte';
  import Card from '../../../components/Card.svelte';
  import Code from '../../../components/Code.svelte';
  import Prose from '../../../components/Prose.svelte';
  import Text from '../../../components/Text.svelte';
  import { differences, withEscapesOf, type Fields } from '../../../format/json';
  import { merge } from '../../../format/merge';
  import { fromYaml, setInYaml, toYaml } from '../../../format/yaml';
  import { drafts, type Base, type Draft } from '../../../state/drafts.svelte';
  import { route } from '../../../state/route.svelte';
  import { session } from '../../../state/session.svelte';
  import type { Answer } from '../../../state/writes.svelte';
  import Differences from '../Differences.svelte';
  import Form from './Form.svelte';
  import Occurrences from './Occurrences.svelte';
  import Steps from './Steps.svelte';
  import TextEditor from './TextEditor.svelte';

  /** Without a `name`, the user enters one. */
  let { name: pageName = '', task }: { name?: string; task?: Schemas['TaskView'] } = $props();

  type Checked = {
    text: string;
    name: string;
    body?: Schemas['TaskSpec'];
    preview?: Schemas['Preview'];
    error?: string;
  };

  /** The fields that decide when a task fires. */
  const TIMING = /^(schedules|start_at|end_at|jitter|remaining)/;
  const EXAMPLE = {
    schedules: [{ cron: '0 9 * * mon-fri', time_zone: Intl.DateTimeFormat().resolvedOptions().timeZone }],
    target: { queue: { name: 'reports' } },
  };

  const ns = route.ns;
  // An answer may arrive after the page has gone, and its props with it.
  const givenName = untrack(() => pageName);
  const stored = $derived<Fields>(task ? definitionOf(task) : EXAMPLE);
  const latest = (): Base => ({ text: toYaml(stored), id: task?.id, version: task?.version });
  const unedited = (base = latest()): Draft => ({ ns, task: givenName, newName: '', text: base.text, base });

  let draft = $state.raw(untrack(() => drafts.get(ns, givenName) ?? unedited()));
  let checked = $state.raw<Checked>();
  const { text, base } = $derived(draft);
  const name = $derived(givenName || draft.newName.trim());
  const version = $derived(task?.version);
  const mayEdit = $derived(session.may('write') && session.may(permissionToWrite(stored)));
  const isEdited = $derived(text !== base.text || !!draft.newName);
  const isOutdated = $derived(!!task && (task.id !== base.id || task.version > (base.version ?? 0)));
  const baseText = $derived(base.text);
  const original = $derived(fromYaml(baseText));
  const isOffline = $derived(!!session.outage);
  const body = $derived(checked?.text === text && checked.name === name ? checked.body : undefined);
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

  async function check(text: string, name: string): Promise<Checked> {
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
      return { text, name, body, preview };
    } catch (error) {
      if (error instanceof ApiError) session.observe(error);
      return { text, name, error: error instanceof ApiError ? error.messageWithField : (error as Error).message };
    }
  }

  $effect(() => {
    // The end of an outage checks the text again.
    void [version, isOffline];
    const typed = text;
    const typedName = name;
    let isWanted = true;
    const timer = setTimeout(() => check(typed, typedName).then((result) => isWanted && (checked = result)), 250);
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  });

  async function save(): Promise<Answer> {
    const saved = text;
    const path = { ns, name };
    const page = route.path;
    // A task that was created again restarts its version numbers.
    if (task && task.id !== base.id) throw new Error('The task was deleted and created again, so nothing was saved.');
    const header = task ? { 'If-Match': `"${base.version}"` } : { 'If-None-Match': '*' as const };
    const exact = withEscapesOf(task ? textOf(task) : '', body) as unknown as Schemas['TaskSpec'];
    const written = await call(api.PUT('/v1/namespaces/{ns}/tasks/{name}', { params: { path, header }, body: exact }));
    // What was typed while the node answered is an edit of the new version.
    const typed = drafts.get(ns, givenName)?.text ?? draft.text;
    const next = { ...unedited({ text: saved, id: written.id, version: written.version }), text: typed };
    if (givenName) {
      update(next);
    } else {
      update(unedited(draft.base));
      drafts.put({ ...next, task: path.name });
      if (route.path === page) route.go(route.to(['tasks', path.name], {}, ns));
    }
    const done = written.change === 'unchanged' ? 'Nothing has changed.' : `Saved version ${written.version}.`;
    return { done, warnings: written.warnings };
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
        <Action class="small primary" disabled={!body || !name || (!!task && !isEdited)} write={save}>
          {task ? 'Save' : 'Create'}
        </Action>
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
      <Form
        definition={fields}
        saved={original}
        set={(path, value) => update({ text: setInYaml(text, path, value) })}
      />
      <TextEditor {text} isInvalid={!!checked?.error} onchange={(text) => update({ text })} />
      {#if checked?.error}<p class="notice error" data-tone="bad"><Prose value={checked.error} /></p>{/if}
    {:else}
      <Code label="Definition as YAML" {text} />
    {/if}
  </Card>
  <div>
    <div class="stack results">
      <Occurrences body={checked?.body} preview={checked?.preview} error={checked?.error} />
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

  /* In one column, the results are far below. Their error then also stays in view at the fields. */
  .error {
    position: sticky;
    bottom: 8px;
    border: 1px solid var(--tone-mark);
  }

  @media (min-width: 1150px) {
    .error {
      display: none;
    }
  }

  .results {
    position: sticky;
    top: 16px;
  }
</style>
