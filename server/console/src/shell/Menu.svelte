<script lang="ts">
  import { LogOut, Settings2 } from 'lucide';

  import Icon from '../components/Icon.svelte';
  import Text from '../components/Text.svelte';
  import { drafts } from '../state/drafts.svelte';
  import { outdatedSince } from '../state/live.svelte';
  import { announce, messages } from '../state/messages.svelte';
  import { theme, timeFormat } from '../state/preferences.svelte';
  import { route } from '../state/route.svelte';
  import { session } from '../state/session.svelte';
  import { Writer } from '../state/writes.svelte';
  import type { Section } from './pages';

  let { sections, current, namespaces }: { sections: Section[]; current?: Section; namespaces: string[] } = $props();

  let showsSettings = $state(false);
  const choices = $derived(namespaces.includes(route.ns) ? namespaces : [route.ns, ...namespaces]);
  const connection = $derived(session.outage ? 'Reconnecting' : outdatedSince() ? 'Delayed' : 'Live');
  const writer = new Writer();

  async function signOut(): Promise<string> {
    await session.signOut();
    messages.length = 0;
    return 'Signed out.';
  }
</script>

<header>
  <a class="brand" href={route.to([])}><img src="icon.svg" alt="" width="26" height="26" />Campanile</a>
  <select
    aria-label="Namespace"
    value={route.ns}
    onchange={(event) => route.go(route.to(route.page.slice(0, 1), {}, event.currentTarget.value))}
  >
    {#each choices as name (name)}<option>{name}</option>{/each}
  </select>
  <button
    class="plain toggle"
    aria-label="Settings"
    aria-expanded={showsSettings}
    onclick={() => (showsSettings = !showsSettings)}
  >
    <Icon icon={Settings2} />
  </button>
  <nav aria-label="Main">
    {#each sections as section (section.path)}
      {#if section.icon}
        <a href={route.to([section.path])} aria-current={section === current ? 'page' : undefined}>
          <Icon icon={section.icon} />{section.name}
        </a>
      {/if}
    {/each}
  </nav>
  <div class={['settings muted', { open: showsSettings }]}>
    <label>
      <span>Times</span>
      <select bind:value={timeFormat.value}>
        <option value="relative">Relative</option>
        <option value="local">Local</option>
        <option value="utc">UTC</option>
      </select>
    </label>
    <label>
      <span>Theme</span>
      <select bind:value={theme.value}>
        <option value="system">System</option>
        <option value="light">Light</option>
        <option value="dark">Dark</option>
      </select>
    </label>
    {#if session.caller}
      <p class="connection" data-tone={connection === 'Live' ? 'good' : 'warning'}>
        {connection} · node {session.caller.node}
      </p>
      {#if session.caller.authentication}
        <div class="caller">
          <Text value={session.caller.name} clip={17} />
          <button
            class="plain small"
            aria-label="Sign out"
            title="Sign out"
            onclick={() => drafts.askToDiscard() && writer.send(signOut, (reason) => announce(reason, 'bad'))}
          >
            <Icon icon={LogOut} />
          </button>
        </div>
      {/if}
    {/if}
  </div>
</header>

<style>
  header {
    position: sticky;
    top: 0;
    display: flex;
    flex-direction: column;
    gap: 14px;
    height: 100dvh;
    padding: 20px 12px 14px;
    overflow-y: auto;
    border-right: 1px solid var(--border);
    background: var(--surface);
  }

  a {
    display: flex;
    align-items: center;
    gap: 10px;
    padding: 6px 10px;
    border-radius: 7px;
    color: var(--muted);
    font-weight: 500;
    white-space: nowrap;
  }

  a:hover {
    color: var(--text);
    text-decoration: none;
  }

  a[aria-current] {
    background: var(--accent-soft);
    color: var(--accent);
  }

  .brand {
    padding-inline: 5px;
    color: var(--text);
    font-size: 17px;
    font-weight: 650;
    letter-spacing: -0.015em;
  }

  nav {
    display: grid;
    gap: 2px;
  }

  .settings {
    display: grid;
    gap: 8px;
    margin-top: auto;
    padding-inline: 6px;
    font-size: 13px;
  }

  .settings label,
  .caller {
    display: flex;
    align-items: center;
    justify-content: space-between;
  }

  .settings select {
    width: 104px;
    min-height: 28px;
    padding: 0 4px;
    border-color: var(--border);
  }

  .connection::before {
    content: '';
    display: inline-block;
    width: 7px;
    height: 7px;
    margin-right: 7px;
    border-radius: 50%;
    background: var(--tone-mark);
  }

  .toggle {
    display: none;
  }

  @media (max-width: 900px) {
    header {
      position: static;
      display: grid;
      grid-template-columns: 1fr minmax(0, 150px) auto;
      align-items: center;
      gap: 8px;
      height: auto;
      padding: 8px 8px 6px;
      border-right: 0;
      border-bottom: 1px solid var(--border);
    }

    nav,
    .settings {
      grid-column: 1 / -1;
    }

    nav {
      grid-template-columns: repeat(auto-fit, minmax(58px, 1fr));
    }

    nav a {
      flex-direction: column;
      gap: 1px;
      padding: 5px 0;
      font-size: 11px;
    }

    .toggle {
      display: inline-flex;
    }

    .settings:not(.open) {
      display: none;
    }
  }
</style>
