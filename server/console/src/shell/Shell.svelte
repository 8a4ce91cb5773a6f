<!-- @component The menu, the state of the connection, and the page that the URL names. -->
<script lang="ts">
  import { api, call } from '../api/client';
  import Empty from '../components/Empty.svelte';
  import PageHeader from '../components/PageHeader.svelte';
  import { Live } from '../state/live.svelte';
  import { route } from '../state/route.svelte';
  import { session } from '../state/session.svelte';
  import Menu from './Menu.svelte';
  import Outage from './Outage.svelte';
  import Outdated from './Outdated.svelte';
  import { SECTIONS } from './pages';

  /** The namespace that the session's permissions are for. */
  let loadedFor = $state<string>();
  let main = $state<HTMLElement>();

  // This poll also finds out when an outage has ended.
  const namespaces = new Live(async () => {
    const namespace = route.ns;
    const caller = await call(api.GET('/v1/session', { params: { query: { namespace: namespace || undefined } } }));
    if (namespace === route.ns) {
      session.caller = caller;
      loadedFor = namespace;
    }
    session.renewIfDue();
    const { items } = await call(api.GET('/v1/namespaces'));
    session.observe();
    return items.map(({ name }) => name);
  });

  /** Whether the caller has permissions only in other namespaces. */
  const isForeign = $derived(
    !!namespaces.value?.length && !namespaces.value.includes(route.ns) && !session.may('read'),
  );

  $effect(() => {
    const names = namespaces.value ?? (session.caller && namespaces.error ? [] : undefined);
    if (!names) return;
    // The address may still be that of the person who signed in before.
    if (!route.ns || (session.isNew && isForeign))
      route.replace(route.to([], {}, names.includes('default') ? 'default' : (names[0] ?? 'default')));
    session.isNew = false;
  });

  const allowed = $derived(SECTIONS.filter(({ requires }) => !requires || session.may(requires)));
  const section = $derived(route.page[0] ? SECTIONS.find(({ path }) => path === route.page[0]) : allowed[0]);

  // As after loading a page, the keyboard continues at its top.
  $effect(() => {
    void route.path;
    main?.focus({ preventScroll: true });
    scrollTo(0, 0);
  });

  function onkeydown(event: KeyboardEvent): void {
    const search = main?.querySelector<HTMLElement>('input[type=search]');
    if (event.key === '/' && search && !(event.target as Element).closest('input, textarea, select, dialog')) {
      event.preventDefault();
      search.focus();
    }
  }
</script>

<svelte:window {onkeydown} />

<div class="shell">
  <Menu sections={session.caller ? allowed : []} current={section} namespaces={namespaces.value ?? []} />
  <main class="stack" tabindex="-1" bind:this={main}>
    <Outage />
    <Outdated />
    {#if !route.ns || loadedFor !== route.ns}
      <PageHeader title="Loading…" />
    {:else if !section}
      <PageHeader title="Page not found" />
      <Empty title="The console has no such page">Go to the <a href={route.to([])}>first page</a>.</Empty>
    {:else if !allowed.includes(section)}
      <PageHeader title={section.name} />
      <Empty title="Your token does not allow this page">
        It needs the <code>{section.requires}</code> permission.
        {#if isForeign}
          It is for other namespaces, such as
          <a href={route.to([], {}, namespaces.value?.[0])}>{namespaces.value?.[0]}</a>.
        {/if}
      </Empty>
    {:else}
      {#key route.path}
        {#if section.item && route.page[1]}
          <section.item name={route.page[1]} />
        {:else}
          <section.list />
        {/if}
      {/key}
    {/if}
  </main>
</div>

<style>
  .shell {
    display: grid;
    grid-template-columns: 212px minmax(0, 1fr);
    min-height: 100dvh;
  }

  main {
    width: 100%;
    max-width: 1440px;
    margin-inline: auto;
    padding: 22px 28px 48px;
    outline: none;
  }

  @media (max-width: 900px) {
    .shell {
      display: block;
    }

    main {
      padding: 14px 12px 40px;
    }
  }
</style>
