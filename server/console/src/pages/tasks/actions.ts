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
  warnings?: (task: Task) => Promise<Warning[]>;
  send: (task: Task, header: IdempotencyKey) => Promise<Outcome>;
};

type Task = Schemas['TaskView'];
type Warning = Schemas['Warning'];

/** Another writer may give a task's name to a new task. */
export function byId({ namespace, id }: Task): NamePath {
  return { ns: namespace, name: id };
}

/** Deletes only this version of this task. */
export function deleteTask(task: Task, runs: 'keep' | 'cancel' = 'keep'): Promise<Schemas['TaskWritten']> {
  const params = { path: byId(task), query: { runs }, header: { 'If-Match': `"${task.version}"` } };
  return call(api.DELETE('/v1/namespaces/{ns}/tasks/{name}', { params }));
}

const CANCELLED_BY_OVERLAP: Record<string, string> = {
  cancel_other: "a new run cancels the task's unfinished runs, because its overlap is `cancel_other`",
  buffer_one: 'a new run cancels a run that waits for its turn, because the overlap is `buffer_one`',
};

export function triggerWarnings({ overlap }: Task): Warning[] {
  const message = CANCELLED_BY_OVERLAP[overlap ?? ''];
  return message ? [{ code: 'cancels_others', message }] : [];
}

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
  warnings: (task) => Promise.resolve(triggerWarnings(task)),
  async send(task, header) {
    const path = byId(task);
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
  send: (task) => pause(byId(task)).then(outcomeOf),
};

export const RESUME: TaskAction = {
  verb: 'Resume',
  past: 'Resumed',
  consequence: 'Each task continues with its next occurrence.',
  requires: 'write',
  state: 'paused',
  warnings: async (task) => (await resume(byId(task), { dry_run: true })).warnings ?? [],
  send: (task) => resume(byId(task)).then(outcomeOf),
};

export const DELETE: TaskAction = {
  verb: 'Delete',
  past: 'Deleted',
  consequence:
    'A deleted task loses its history and never fires again. This cannot be undone. Its runs go on, unless they are cancelled.',
  requires: 'write',
  danger: true,
  send: (task) => deleteTask(task),
};
