<!-- @component Pauses or resumes a task. A resume about which the node's dry run warns needs a confirmation. -->
<script lang="ts">
  import { Pause, Play } from 'lucide';

  import type { NamePath, Schemas } from '../../api/client';
  import Action from '../../components/Action.svelte';
  import Dialog from '../../components/Dialog.svelte';
  import Icon from '../../components/Icon.svelte';
  import type { Answer } from '../../state/writes.svelte';
  import { pause, resume } from '../tasks/actions';
  import Warnings from './Warnings.svelte';

  let { path, isPaused }: { path: NamePath; isPaused: boolean } = $props();

  let dryRun = $state.raw<Schemas['TaskWritten']>();
  let skip = $state(false);
  const isOverdue = (code: string): boolean => code === 'fires_now';

  function answer({ name, change, state, warnings }: Schemas['TaskWritten']): Answer {
    if (change === 'unchanged') return { done: `Nothing has changed: ${name} is ${state}.`, warnings };
    return { done: `${change === 'paused' ? 'Paused' : 'Resumed'} ${name}.`, warnings };
  }

  async function toggle(): Promise<Answer | undefined> {
    const task = path;
    if (!isPaused) return answer(await pause(task));
    const found = await resume(task, { dry_run: true });
    if (!found.warnings?.length) return answer(await resume(task, {}, found.version));
    dryRun = found;
    skip = false;
    return undefined;
  }
</script>

<Action write={toggle}><Icon icon={isPaused ? Play : Pause} />{isPaused ? 'Resume' : 'Pause'}</Action>

{#if dryRun}
  {const { version, warnings } = $derived(dryRun)}
  <Dialog
    title="Resume {path.name}?"
    action="Resume"
    submit={() => resume(path, { skip }, version).then(answer)}
    onclose={() => (dryRun = undefined)}
  >
    <Warnings warnings={warnings?.filter(({ code }) => !(skip && isOverdue(code)))} />
    {#if warnings?.some(({ code }) => isOverdue(code))}
      <label class="check"><input type="checkbox" bind:checked={skip} />Skip the overdue occurrence</label>
    {/if}
  </Dialog>
{/if}
