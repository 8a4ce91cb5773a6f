<script lang="ts">
  import PageHeader from '../../components/PageHeader.svelte';
  import { route } from '../../state/route.svelte';
  import Editor from './Editor.svelte';
</script>

<PageHeader title="New task" parents={[{ name: 'Tasks', href: route.to(['tasks']) }]} />
<Editor />
