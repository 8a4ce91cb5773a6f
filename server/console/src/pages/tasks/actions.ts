// What can be done to a task, alone or with all others that match a filter.
import { api, call, type IdempotencyKey, type NamePath, type Schemas } from '../../api/client';
import type { Outcome } from '../../components/Bulk.svelte';

export type TaskAction = {
  verb: string;
  past: string;
  consequence: string;
  requires: Schemas['Right'];
  danger?: boolean;
  /** The state of the tasks that it changes, if not all. */
  state?: Schemas['TaskStatus'];
  dryRun?: (path: NamePath) => Promise<Outcome>;
  send: (path: NamePath, header: IdempotencyKey) => Promise<Outcome>;
};

export function pause(path: NamePath): Promise<Schemas['TaskWritten']> {
  return call(api.POST('/v1/namespaces/{ns}/tasks/{name}/pause', { params: { path } }));
}

/** With a `version`, the node refuses to resume any other. */
export function resume(
  path: NamePath,
  query: { dry_run?: boolean; skip?: boolean } = {},
  version?: number,
): Promise<Schemas['TaskWritten']> {
  const header = version ? { 'If-Match': `"${version}"` } : {};
  return call(api.POST('/v1/namespaces/{ns}/tasks/{name}/resume', { params: { path, query, header } }));
}

function outcomeOf({ change, state, warnings }: Schemas['TaskWritten']): Outcome {
  return { skipped: change === 'unchanged' ? `it is already ${state}` : undefined, warnings };
}

export const TRIGGER: TaskAction = {
  verb: 'Trigger',
  past: 'Triggered',
  consequence: 'Each task gets one run now, even if it is paused.',
  requires: 'run',
  async send(path, header) {
    const { run, deduplicated, warnings } = await call(
      api.POST('/v1/namespaces/{ns}/tasks/{name}/trigger', { params: { path, header } }),
    );
    return { skipped: deduplicated ? `no run started, because ${run} has the same dedup key` : undefined, warnings };
  },
};

export const PAUSE: TaskAction = {
  verb: 'Pause',
  past: 'Paused',
  consequence: 'Occurrences are skipped until a task is resumed. Runs that have started go on.',
  requires: 'write',
  state: 'active',
  send: (path) => pause(path).then(outcomeOf),
};

export const RESUME: TaskAction = {
  verb: 'Resume',
  past: 'Resumed',
  consequence: 'Each task continues with its next occurrence.',
  requires: 'write',
  state: 'paused',
  dryRun: (path) => resume(path, { dry_run: true }),
  send: (path) => resume(path).then(outcomeOf),
};

export const DELETE: TaskAction = {
  verb: 'Delete',
  past: 'Deleted',
  consequence:
    'A deleted task loses its history and never fires again. This cannot be undone. Its runs go on, unless they are cancelled.',
  requires: 'write',
  danger: true,
  send: (path) => call(api.DELETE('/v1/namespaces/{ns}/tasks/{name}', { params: { path } })),
};
