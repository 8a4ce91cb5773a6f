<!-- @component Names the workflow run or the durable function that a step's run belongs to. -->
<script lang="ts">
  import type { Schemas } from '../api/client';
  import { route } from '../state/route.svelte';
  import Text from './Text.svelte';

  let { of }: { of: Pick<Schemas['StepContext'], 'run' | 'step' | 'undo'> } = $props();
</script>

<a href={route.to(['runs', of.run], { step: of.step })}>
  <Text value="({of.run}, {of.undo ? 'undo of' : 'step'} {of.step})" clip={40} />
</a>
