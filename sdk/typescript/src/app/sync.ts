// Writes one task of an `App` to the cluster. It must never replace a task that `campanile apply` wrote.
import type { Client } from '../client.js';
import type { TaskInput } from '../definition.js';
import { CampanileError, warn } from '../errors.js';
import type { Change, TaskView } from '../generated/types.js';

/** Marks the tasks that a sync may replace. An `apply` without a set leaves no mark, but removes this one. */
const APP_LABEL = 'campanile/app';
const SET_LABEL = 'campanile/set';
/** The errors after which the task is read again: other processes may sync at the same time. */
const LOST_RACE = ['task_exists', 'task_not_found', 'version_mismatch', 'conflict', 'outcome_unknown'];
const MAX_TRIES = 5;

export type SyncResult = Change | 'skipped';

export async function syncTask(client: Client, name: string, task: TaskInput, force: boolean): Promise<SyncResult> {
  const marked = { ...task, labels: { ...task.labels, [APP_LABEL]: 'true' } };
  for (let tries = 1; ; tries++) {
    try {
      return await write(client, name, marked, force);
    } catch (error) {
      if (tries === MAX_TRIES || !(error instanceof CampanileError && LOST_RACE.includes(error.code))) throw error;
    }
  }
}

async function write(client: Client, name: string, task: TaskInput, force: boolean): Promise<SyncResult> {
  const current = await client.getTask(name).catch((error: unknown) => {
    if (error instanceof CampanileError && error.code === 'task_not_found') return undefined;
    throw error;
  });
  const reason = current && reasonToSkip(current, force);
  if (reason) {
    warn(`sync skips the task "${name}": ${reason}`);
    return 'skipped';
  }
  const condition = current ? { ifMatch: `"${current.version}"` } : { ifNoneMatch: '*' as const };
  const { change, warnings = [] } = await client.putTask(name, task, condition);
  // Every deploy with live runs would get this one.
  for (const { code, message } of warnings) if (code !== 'runs_keep_old_version') warn(`task "${name}": ${message}`);
  return change;
}

function reasonToSkip({ labels = {} }: TaskView, force: boolean): string | undefined {
  if (SET_LABEL in labels) return `it is in the set "${labels[SET_LABEL]}" of campanile apply`;
  return APP_LABEL in labels || force ? undefined : 'something else wrote it. sync({ force: true }) takes it over';
}
