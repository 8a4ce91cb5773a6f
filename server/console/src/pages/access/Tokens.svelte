<script lang="ts">
  import { api, call, type Schemas } from '../../api/client';
  import Badge from '../../components/Badge.svelte';
  import Card from '../../components/Card.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { clock } from '../../state/clock.svelte';
  import { Live } from '../../state/live.svelte';
  import NewSecret from './NewSecret.svelte';

  const tokens = new Live(() => call(api.GET('/v1/tokens')));
  const roles = new Live(() => call(api.GET('/v1/roles')), 10_000);
  const namespaces = new Live(() => call(api.GET('/v1/namespaces')), 10_000);
  let form = $state<{ name: string; role: string; namespace: string; expiresIn: string }>();
  let created = $state.raw<Schemas['TokenCreated']>();
  let revoking = $state('');

  function describe({ role, namespace, queues }: Schemas['Grant']): string {
    return `${role} in ${namespace ?? 'all namespaces'}${queues?.length ? ` (${queues.join(', ')})` : ''}`;
  }

  async function create({ name, role, namespace, expiresIn }: NonNullable<typeof form>): Promise<string> {
    const body = { name, grants: [{ role, namespace: namespace || undefined }], expires_in: expiresIn || undefined };
    created = await call(api.POST('/v1/tokens', { body }));
    return `Created the token ${name}.`;
  }

  async function revoke(name: string): Promise<string> {
    await call(api.DELETE('/v1/tokens/{name}', { params: { path: { name } } }));
    return `Revoked ${name}.`;
  }
</script>

<Card title="Tokens" table>
  {#snippet actions()}
    <button class="small" onclick={() => (form = { name: '', role: 'viewer', namespace: '', expiresIn: '90d' })}>
      New token
    </button>
  {/snippet}
  <Loaded data={tokens}>
    {#snippet children({ items })}
      {#if items.length}
        <table>
          <thead>
            <tr>
              <th>Token</th><th>Roles</th><th class="wide-only">Created by</th><th class="wide-only">Last used</th><th>
                Expires
              </th><td></td>
            </tr>
          </thead>
          <tbody>
            {#each items as { name, grants, created_by, used_at, expires_at } (name)}
              <tr>
                <td class="strong">
                  <Text value={name} clip={28} />
                  {#if expires_at && Date.parse(expires_at) <= clock.now}<Badge state="expired" tone="warning" />{/if}
                </td>
                <td><Text value={grants.map(describe).join('; ')} clip={44} /></td>
                <td class="muted wide-only"><Text value={created_by} clip={24} /></td>
                <td class="wide-only"><Time at={used_at} /></td>
                <td><Time at={expires_at} /></td>
                <td class="number"><button class="small danger" onclick={() => (revoking = name)}>Revoke</button></td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else}
        <Empty title="No tokens yet">
          Create a token for each person and program. Those in the nodes' token files are not listed.
        </Empty>
      {/if}
    {/snippet}
  </Loaded>
</Card>
<Card title="Roles" table>
  <table>
    <thead><tr><th>Role</th><th>Permissions</th></tr></thead>
    <tbody>
      {#each roles.value?.items ?? [] as { name, rights, more_rights = [] } (name)}
        <tr>
          <td class="strong"><Text value={name} clip={28} /></td><td class="muted">
            {[...rights, ...more_rights].join(', ')}
          </td>
        </tr>
      {/each}
    </tbody>
  </table>
</Card>

{#if form}
  {const edited = $derived(form)}
  <Dialog title="New token" action="Create" submit={() => create(edited)} onclose={() => (form = undefined)}>
    <label class="field"><span>Name</span><input required spellcheck="false" bind:value={form.name} /></label>
    <div class="row">
      <label class="field grow">
        <span>Role</span>
        <select bind:value={form.role}>
          {#each roles.value?.items ?? [] as { name } (name)}<option>{name}</option>{/each}
        </select>
      </label>
      <label class="field grow">
        <span>Namespace</span>
        <select bind:value={form.namespace}>
          <option value="">All, and the cluster</option>
          {#each namespaces.value?.items ?? [] as { name } (name)}<option>{name}</option>{/each}
        </select>
      </label>
    </div>
    <label class="field"><span>Expires in</span><input placeholder="never" bind:value={form.expiresIn} /></label>
  </Dialog>
{:else if created}
  <NewSecret token={created} onclose={() => (created = undefined)} />
{:else if revoking}
  <Dialog
    title="Revoke {revoking}?"
    action="Revoke"
    danger
    submit={() => revoke(revoking)}
    onclose={() => (revoking = '')}
  >
    <p>The token stops working at once, on every node. This cannot be undone.</p>
  </Dialog>
{/if}
