<script lang="ts">
  import PageHeader from '../../components/PageHeader.svelte';
  import { route } from '../../state/route.svelte';
  import Editor from './Editor.svelte';

  const definition = {
    schedules: [{ cron: '0 9 * * mon-fri', time_zone: Intl.DateTimeFormat().resolvedOptions().timeZone }],
    target: { queue: { name: 'reports' } },
    payload: { format: 'pdf' },
  };
  let name = $state('');
</script>

<PageHeader title="New task" parents={[{ name: 'Tasks', href: route.to(['tasks']) }]} />
<div class="columns">
  <label class="field">
    <span>Name</span>
    <input required placeholder="daily-report" spellcheck="false" autocapitalize="off" bind:value={name} />
  </label>
  <div></div>
</div>
<Editor name={name.trim()} {definition} />
