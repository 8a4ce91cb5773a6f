<!-- @component Approves or rejects a step, and shows once more what it asks. -->
<script lang="ts" module>
  import type { Schemas } from '../../api/client';

  export type Question = Pick<
    Schemas['ApprovalView'],
    'run' | 'step' | 'prompt' | 'data' | 'fail_unless' | 'rejected_before' | 'failure' | 'stale'
  >;
  export type Verb = 'Approve' | 'Reject';
</script>

<script lang="ts">
  import { untrack } from 'svelte';

  import { api, call, type ApiError } from '../../api/client';
  import Dialog from '../../components/Dialog.svelte';
  import Text from '../../components/Text.svelte';
  import { parseField } from '../../format/json';
  import { route } from '../../state/route.svelte';
  import { session } from '../../state/session.svelte';
  import Asked from './Asked.svelte';
  import { firstOutput, missingField } from './output';

  const props: { question: Question; verb: Verb; onclose: () => void } = $props();

  // The answer is to the question that the dialog was opened with, whatever a poll brings meanwhile.
  const { question, verb } = untrack(() => ({ ...props }));
  const { run, step, fail_unless } = question;
  const params = { path: { ns: route.ns, id: run, step } };
  let output = $state(firstOutput(fail_unless ?? ''));
  let comment = $state('');

  async function read(): Promise<Schemas['StepView'] | undefined> {
    const { items } = await call(
      api.GET('/v1/namespaces/{ns}/runs/{id}/steps', { params: { ...params, query: { step } } }),
    );
    return items[0];
  }

  /** Sends an answer. Only the first is recorded, so this throws if someone else was faster, whatever they said. */
  async function send(answer: Promise<Schemas['StepView']>): Promise<Schemas['StepView']> {
    const result = await answer.catch(async (error: ApiError) => {
      const now = error.code === 'signal_refused' ? await read() : undefined;
      if (!now?.signalled_by || now.signalled_by === session.caller?.name) throw error;
      return now;
    });
    const by = result.signalled_by;
    if (by && by !== session.caller?.name) {
      throw new Error(`${by} has ${result.why?.startsWith('it was rejected') ? 'rejected' : 'answered'} it already.`);
    }
    return result;
  }

  async function approve(): Promise<string> {
    const body = { output: parseField(output, 'output'), comment: comment.trim() || undefined };
    const missing = missingField(fail_unless ?? '', body.output);
    if (missing) throw new Error(`The step would fail: give the output's field "${missing}" a value.`);
    let result: Schemas['StepView'] | undefined = await send(
      call(api.POST('/v1/namespaces/{ns}/runs/{id}/steps/{step}/signal', { params, body })),
    );
    // The leader checks `fail_unless` a moment later.
    for (let tries = 0; result?.state === 'running' && tries < 20; tries++) {
      await new Promise((resolve) => setTimeout(resolve, 150));
      result = await read().catch(() => undefined);
    }
    if (result?.state === 'failed') throw new Error(`The step has your answer, and failed: ${result.why}`);
    return `${result?.state === 'succeeded' ? 'Approved' : 'Sent your answer to'} the step ${step} of ${run}.`;
  }

  async function reject(): Promise<string> {
    const body = { reason: comment.trim() };
    await send(call(api.POST('/v1/namespaces/{ns}/runs/{id}/steps/{step}/reject', { params, body })));
    return `Rejected the step ${step} of ${run}.`;
  }
</script>

<Dialog
  title="{verb} step “{step}” of {run}?"
  action={verb}
  danger={verb === 'Reject'}
  submit={verb === 'Reject' ? reject : approve}
  onclose={props.onclose}
>
  <Asked {question} />
  <label class="field">
    <span>{verb === 'Reject' ? 'Reason' : 'Comment'} (optional)</span>
    <textarea class="prose" rows="2" bind:value={comment}></textarea>
  </label>
  {#if verb === 'Reject'}
    <p class="muted">
      A workflow stops and fails with this reason. So does a durable function, unless its code handles the rejection.
    </p>
  {:else}
    <label class="field">
      <span>Output</span><textarea rows="2" spellcheck="false" bind:value={output}></textarea>
    </label>
    <p class="muted">
      The step gets this JSON as its output.
      {#if fail_unless}It fails unless <code><Text value={fail_unless} /></code> is true.{/if}
    </p>
  {/if}
</Dialog>

<style>
  .prose {
    font-family: inherit;
  }
</style>
