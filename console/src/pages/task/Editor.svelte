<!-- @component Edits a definition as YAML. The node checks it, and computes its next occurrences, as the user types. -->
<script lang="ts">
  import { untrack } from 'svelte';

  import { api, ApiError, call, type Schemas } from '../../api/client';
  import { describeFiring, permissionToWrite } from '../../api/definition';
  import Card from '../../components/Card.svelte';
  import Code from '../../components/Code.svelte';
  import Text from '../../components/Text.svelte';
  import { differences } from '../../format/json';
  import { absoluteTime, relativeTime } from '../../format/time';
  import { act, announce } from '../../state/messages.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Differences from './Differences.svelte';

  /** Without a `version`, saving creates the task. */
  let { name, definition, version }: { name: string; definition: object; version?: number } = $props();

  type Checked = { text: string; body?: Schemas['TaskSpec']; preview?: Schemas['Preview']; error?: string };

  /** The fields that decide when a task fires. */
  const TIMING = /^(schedules|start_at|end_at|jitter|remaining)/;

  const ns = route.ns;
  const yaml = import('../../format/yaml');
  /** What the text started from. Another user's change replaces it only while the text is unedited. */
  let base = $state.raw<{ text: string; definition: object; version?: number }>();
  let text = $state('');
  let checked = $state.raw<Checked>();
  const mayEdit = $derived(session.may('write') && session.may(permissionToWrite(definition)));
  const isEdited = $derived(!!base && text !== base.text);

  async function reset(): Promise<void> {
    const { toYaml } = await yaml;
    base = { text: toYaml(definition), definition, version };
    text = base.text;
  }

  $effect(() => {
    void version;
    if (!untrack(() => isEdited)) reset().catch(() => announce('The editor could not be loaded.', 'bad'));
  });

  async function check(text: string): Promise<Checked> {
    try {
      const body = (await yaml).fromYaml(text) as Schemas['TaskSpec'];
      const params = { path: { ns }, query: { count: 5 } };
      const preview = await call(api.POST('/v1/namespaces/{ns}/preview', { params, body }));
      if (version && !differences(definition, body).some(({ path }) => TIMING.test(path))) {
        // An interval that stays the same still counts from when it was set.
        const own = { ...params, path: { ns, name } };
        preview.items = (await call(api.GET('/v1/namespaces/{ns}/tasks/{name}/preview', { params: own }))).items;
      }
      return { text, body, preview };
    } catch (error) {
      return { text, error: error instanceof ApiError ? error.messageWithField : (error as Error).message };
    }
  }

  $effect(() => {
    if (!base) return;
    const typed = text;
    const timer = setTimeout(() => check(typed).then((result) => typed === text && (checked = result)), 250);
    return () => clearTimeout(timer);
  });

  async function save(body: Schemas['TaskSpec']): Promise<string> {
    const header = base?.version ? { 'If-Match': `"${base.version}"` } : { 'If-None-Match': '*' as const };
    const written = await call(
      api.PUT('/v1/namespaces/{ns}/tasks/{name}', { params: { path: { ns, name }, header }, body }),
    );
    written.warnings?.forEach(({ message }) => announce(message, 'warning'));
    base = { text, definition: body, version: written.version };
    if (!version) route.go(route.to(['tasks', name]));
    return written.change === 'unchanged' ? 'Nothing has changed.' : `Saved version ${written.version}.`;
  }
</script>

<svelte:window onbeforeunload={(event) => isEdited && event.preventDefault()} />

<div class="columns">
  <Card title="Definition">
    {#snippet actions()}
      {#if mayEdit}
        {const body = $derived(checked?.text === text ? checked.body : undefined)}
        {#if isEdited && version}<button class="small" onclick={reset}>Discard</button>{/if}
        <button
          class="small primary"
          disabled={!body || !name || (!!version && !isEdited)}
          onclick={() => body && act(() => save(body))}
        >
          {version ? 'Save' : 'Create'}
        </button>
      {/if}
    {/snippet}
    {#if isEdited && (version ?? 0) > (base?.version ?? 0)}
      <p class="notice" data-tone="warning">
        Version {version} was written meanwhile. Copy your changes, and discard them to see it.
      </p>
    {/if}
    {#if base && mayEdit}
      <textarea
        aria-label="Definition as YAML or JSON"
        aria-invalid={!!checked?.error}
        rows="22"
        spellcheck="false"
        autocapitalize="off"
        bind:value={text}></textarea>
    {:else if base}
      <Code label="Definition as YAML" {text} />
    {/if}
  </Card>
  <div class="stack">
    <Card title="Next occurrences">
      <div class="stack tight" aria-live="polite">
        {#if checked?.error}
          <p class="notice error" data-tone="bad"><Text value={checked.error} /></p>
        {:else if checked?.preview}
          {const firing = $derived(describeFiring(checked.preview.schedules, checked.body?.triggers))}
          <p class="strong">
            <Text value={firing || 'No schedule: it runs when triggered.'} />
          </p>
        {/if}
      </div>
      <div class="stack tight">
        {#each checked?.preview?.items ?? [] as { due_at }, index (index)}
          <div class="row">
            <span class="grow">{absoluteTime(Date.parse(due_at))}</span><span class="muted">
              {relativeTime(Date.parse(due_at))}
            </span>
          </div>
        {/each}
      </div>
    </Card>
    {#if version && isEdited && base && checked?.body}
      <Card title="Changes"><Differences before={base.definition} after={checked.body} /></Card>
    {/if}
  </div>
</div>

<style>
  .error {
    white-space: pre-wrap;
  }
</style>
