<!-- @component The graph of a workflow's definition. -->
<script lang="ts">
  import type { Schemas } from '../../../api/client';
  import Card from '../../../components/Card.svelte';
  import { route } from '../../../state/route.svelte';
  import Graph from '../../workflow/Graph.svelte';
  import type { Step } from '../../workflow/steps';

  let { workflow }: { workflow: Schemas['Workflow'] } = $props();

  const KINDS = ['task', 'sleep', 'sleep_until', 'signal', 'event'] as const;

  const defined = $derived([...Object.entries(workflow.steps), ...Object.entries(workflow.finally ?? {})]);
  const steps = $derived(
    defined.map(([step, { needs }]): Step => ({
      step,
      needs: [...new Set(needs)],
      state: 'waiting',
      finally: !Object.hasOwn(workflow.steps, step),
    })),
  );
  const kinds = $derived(
    new Map(
      defined.map(([name, step]) => [
        name,
        Object.keys(step.target ?? {})[0] ?? KINDS.find((kind) => step[kind]) ?? '',
      ]),
    ),
  );
  const selected = $derived(kinds.has(route.get('step')) ? route.get('step') : (steps[0]?.step ?? ''));
</script>

<Card title="Steps">
  {#key JSON.stringify(steps)}<Graph {steps} {selected} {kinds} />{/key}
</Card>
