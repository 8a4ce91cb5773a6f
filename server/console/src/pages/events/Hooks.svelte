<script lang="ts">
  import { api, API_ROOT, call } from '../../api/client';
  import Card from '../../components/Card.svelte';
  import Empty from '../../components/Empty.svelte';
  import Loaded from '../../components/Loaded.svelte';
  import Text from '../../components/Text.svelte';
  import Time from '../../components/Time.svelte';
  import { count } from '../../format/text';
  import { Live } from '../../state/live.svelte';
  import { route } from '../../state/route.svelte';

  const SCHEMES = {
    standard_webhooks: 'Standard Webhooks',
    github: 'GitHub',
    stripe: 'Stripe',
    slack: 'Slack',
    hmac: 'HMAC',
  };

  const ns = route.ns;
  const hooks = new Live(() => call(api.GET('/v1/namespaces/{ns}/hooks', { params: { path: { ns } } })), 10_000);
</script>

<Card title="Hooks" hideTitle table>
  <Loaded data={hooks}>
    {#snippet children({ items })}
      {#if items.length}
        <table>
          <thead>
            <tr>
              <th>Hook</th><th>Event type</th><th>Signature</th><th>Secret</th><th>Accepted</th><th>Refused</th><th>
                URL
              </th>
            </tr>
          </thead>
          <tbody>
            {#each items as { name, type, scheme, secret, accepted = 0, refused = 0, refusals } (name)}
              {const last = $derived(refusals?.at(-1))}
              <tr>
                <td class="strong"><Text value={name} clip={24} /></td>
                <td><a href={route.to(route.page, { type })}><Text value={type} clip={30} /></a></td>
                <td class="nowrap">{SCHEMES[scheme ?? 'standard_webhooks']}</td>
                <td><Text value={secret} clip={20} /></td>
                <td>{count(accepted)}</td>
                <td>
                  {count(refused)}
                  {#if last}<p class="muted refusal"><Time at={last.at} />: <Text value={last.detail} /></p>{/if}
                </td>
                <td class="muted mono url">{API_ROOT}/v1/namespaces/{ns}/hooks/{encodeURIComponent(name)}</td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else}
        <Empty
          title="No hooks"
          command="campanile hook put github --type github.delivery --scheme github --secret github-hook"
        >
          A hook turns signed webhooks into events. It names the secret that the sender signs with:
        </Empty>
      {/if}
    {/snippet}
  </Loaded>
</Card>

<style>
  .refusal {
    min-width: 200px;
  }

  .url {
    min-width: 260px;
    overflow-wrap: anywhere;
  }
</style>
