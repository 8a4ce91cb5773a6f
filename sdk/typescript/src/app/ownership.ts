// The labels by which a sync knows whose task it has found, and who paused it.
import type { Client } from '../client.js';
import { hasCode } from '../errors.js';
import type { TaskView } from '../generated/types.js';

/** Marks the tasks that a sync may replace. An `apply` without a set leaves no mark, but removes this one. */
export const APP_LABEL = 'campanile/app';
export const NAME_LABEL = 'campanile/app-name';
export const PAUSED_LABEL = 'campanile/app-paused';
export const PAUSE_REASON = "the task is no longer in its app's code";
const SET_LABEL = 'campanile/set';
/** The errors after which the task is read again: other processes may sync at the same time. */
const LOST_RACE = ['task_exists', 'task_not_found', 'version_mismatch', 'conflict', 'outcome_unknown'];
const MAX_TRIES = 5;

/** Returns why the app with this name must not write a task. */
export function reasonToSkip({ labels = {} }: TaskView, app: string | undefined, force: boolean): string | undefined {
  if (SET_LABEL in labels) return `it is in the set "${labels[SET_LABEL]}" of campanile apply`;
  if (force) return undefined;
  if (!(APP_LABEL in labels)) return 'something else wrote it. sync({ force: true }) takes it over';
  const owner = labels[NAME_LABEL];
  if (owner === undefined || owner === app) return undefined;
  return (
    `it belongs to the app "${owner}", and this is ${app ? `the app "${app}"` : 'an unnamed app'}. ` +
    'Rename the task, or take it over with sync({ force: true })'
  );
}

export async function isPausedBySync(client: Client, { name, state, labels, version }: TaskView): Promise<boolean> {
  if (state !== 'paused' || !labels?.[PAUSED_LABEL]) return false;
  const [latest, previous] = (await client.listPauses(name)).items;
  if (latest?.reason === PAUSE_REASON || !previous?.resumed_at) return true;
  // The label stays if a person resumes the task and pauses it again.
  return previous.reason !== PAUSE_REASON && previous.resumed_at <= (await client.getVersion(name, version)).at;
}

export function queueOf({ target }: TaskView): string | undefined {
  return 'queue' in target ? target.queue.name : undefined;
}

export function ifUnchanged({ version }: { version: number }): { ifMatch: string } {
  return { ifMatch: `"${version}"` };
}

/** Reads a task and calls `change` with it, again if another process has changed it in between. */
export async function withTask<Result>(
  client: Client,
  name: string,
  change: (current: TaskView | undefined) => Promise<Result>,
): Promise<Result> {
  for (let tries = 1; ; tries++) {
    const current = await client.getTask(name).catch((error: unknown) => {
      if (hasCode(error, 'task_not_found')) return undefined;
      throw error;
    });
    try {
      return await change(current);
    } catch (error) {
      if (tries === MAX_TRIES || !hasCode(error, ...LOST_RACE)) throw error;
    }
  }
}
