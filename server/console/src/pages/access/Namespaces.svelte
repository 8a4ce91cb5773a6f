<script lang="ts">
  import { api, call, type Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import { merge } from '../../format/merge';
  import { LIVE_STATES } from '../../format/states';
  import { count } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import DeleteNamespace from './DeleteNamespace.svelte';

  const QUOTAS = [
    ['tasks', 'Tasks'],
    ['live_runs', 'Live runs'],
    ['requests_per_second', 'Requests per second'],
    ['webhooks_in_flight', 'Webhooks in flight'],
    ['payload_bytes', 'Payload bytes'],
  ] as const;
  /** These apply even if they are not set. Each has its default. */
  const EVENT_QUOTAS = [
    ['events', 'Stored events', 10_000_000],
    ['pending_events', 'Pending events', 1_000_000],
  ] as const;
  const EVENT_WINDOW = '1h';

  const namespaces = new Live(() => call(api.GET('/v1/namespaces')));
  /** A new namespace has no `original`. */
  let form = $state<{ ns: string; quota: Schemas['Quota']; original?: Schemas['Quota'] }>();
  let deleting = $state('');

  async function save({ ns, quota, original }: NonNullable<typeof form>): Promise<string> {
    // The API has no conditional write for namespaces, and a write creates one.
    const { items } = await call(api.GET('/v1/namespaces'));
    const current = items.find(({ name }) => name === ns);
    if (!original && current) throw new Error(`The namespace ${ns} exists.`);
    if (original && !current) throw new Error('The namespace was deleted meanwhile, so nothing was saved.');
    const merged = original ? (merge(original, quota, current?.quota ?? {}) as Schemas['Quota']) : quota;
    const limits = Object.fromEntries(Object.entries(merged).filter(([, limit]) => limit || limit === 0));
    await call(api.PUT('/v1/namespaces/{ns}', { params: { path: { ns } }, body: { quota: limits } }));
    return original ? `Saved the quotas of ${ns}.` : `Created ${ns}.`;
  }
</script>

{#snippet usage(used: number, limit: number | null | undefined, href: string)}
  <td class="number">
    <a {href}>{count(used)}</a>{#if typeof limit === 'number'}<span class="muted">&nbsp;of {count(limit)}</span>{/if}
  </td>
{/snippet}

<Card title="Namespaces and quotas" table>
  {#snippet actions()}
    {#if session.may('namespaces')}
      <button class="small" onclick={() => (form = { ns: '', quota: {} })}>New namespace</button>
    {/if}
  {/snippet}
  <Loaded data={namespaces}>
    {#snippet children({ items })}
      {#if items.length}
        <table>
          <thead>
            <tr>
              <th>Namespace</th>{#each QUOTAS as [key, title], index (key)}<th
                  class={['number', { 'wide-only': index > 1 }]}
                >
                  {title}
                </th>{/each}<th class="number wide-only">Events</th><td></td>
            </tr>
          </thead>
          <tbody>
            {#each items as { name, state, tasks, live_runs, quota } (name)}
              <tr>
                <td class="nowrap">
                  <a class="strong" href={route.to([], {}, name)}>{name}</a>
                  {#if state !== 'active'}<Badge {state} />{/if}
                </td>
                {@render usage(tasks, quota?.tasks, route.to(['tasks'], {}, name))}
                {@render usage(live_runs, quota?.live_runs, route.to(['runs'], { state: LIVE_STATES.join() }, name))}
                {#each QUOTAS.slice(2) as [key] (key)}
                  {const limit = $derived(quota?.[key])}
                  <td class="number muted wide-only">{typeof limit === 'number' ? `at most ${count(limit)}` : '–'}</td>
                {/each}
                <td class="number muted wide-only">
                  {#if typeof quota?.events === 'number'}<div>at most {count(quota.events)} stored</div>{/if}
                  {#if typeof quota?.pending_events === 'number'}<div>
                      at most {count(quota.pending_events)} pending
                    </div>{/if}
                  kept for {quota?.event_window ?? EVENT_WINDOW}
                </td>
                <td class="number">
                  {#if session.may('namespaces') && state === 'active'}
                    {#if name !== 'default'}<button class="small danger" onclick={() => (deleting = name)}>
                        Delete
                      </button>{/if}
                    <button
                      class="small"
                      onclick={() => (form = { ns: name, quota: { ...quota }, original: quota ?? {} })}
                    >
                      Edit quotas
                    </button>
                  {/if}
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else}
        <Empty title="No namespaces">Your token has no permission in any namespace.</Empty>
      {/if}
    {/snippet}
  </Loaded>
</Card>

{#if form}
  {const edited = $derived(form)}
  <Dialog
    title={form.original ? `Quotas of ${form.ns}` : 'New namespace'}
    action={form.original ? 'Save' : 'Create'}
    submit={() => save(edited)}
    onclose={() => (form = undefined)}
  >
    {#if !form.original}
      <label class="field">
        <span>Name</span><input
          required
          pattern="[a-z0-9\-]+"
          title="Lowercase letters, digits and hyphens"
          bind:value={form.ns}
        />
      </label>
    {/if}
    <div class="row">
      {#each QUOTAS as [key, title] (key)}
        <label class="field grow">
          <span>{title}</span><input type="number" min="0" placeholder="no limit" bind:value={form.quota[key]} />
        </label>
      {/each}
      {#each EVENT_QUOTAS as [key, title, fallback] (key)}
        <label class="field grow">
          <span>{title}</span><input type="number" min="0" placeholder={count(fallback)} bind:value={form.quota[key]} />
        </label>
      {/each}
      <label class="field grow">
        <span>Event window</span><input placeholder={EVENT_WINDOW} bind:value={form.quota.event_window} />
      </label>
    </div>
  </Dialog>
{:else if deleting}
  <DeleteNamespace ns={deleting} onclose={() => (deleting = '')} />
{/if}
