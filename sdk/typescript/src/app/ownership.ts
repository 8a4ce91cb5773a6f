// How a sync knows whose task it has found, and who paused it.
import type { Client } from '../client.js';
import { APP_LABEL } from '../definition.js';
import { describe, hasCode, warn } from '../errors.js';
import type { TaskView } from '../generated/types.js';
import { pause } from '../time.js';

export const NAME_LABEL = 'campanile/app-name';
/** Names the task that has taken over the schedules of a former one. */
export const RENAMED_LABEL = 'campanile/app-renamed-to';
/** Marks a pause as a sync's, so that a rollback ends it. */
export const PAUSE_REASON = "the task is no longer in its app's code";
const SET_LABEL = 'campanile/set';
/** The errors after which the task is read again: other processes may sync at the same time. */
const LOST_RACE = ['task_exists', 'task_not_found', 'task_finished', 'version_mismatch', 'conflict', 'outcome_unknown'];
const MAX_TRIES = 5;
/** A node answers `overloaded` to the write of a task whose deletion is in progress, which can take minutes. */
const MAX_OVERLOADED_MINUTES = 10;
const OVERLOADED_PAUSE_MS = 1000;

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

export async function isPausedBySync(client: Client, { name, state }: TaskView): Promise<boolean> {
  return state === 'paused' && (await client.listPauses(name)).items[0]?.reason === PAUSE_REASON;
}

export function queueOf({ target }: TaskView): string | undefined {
  return 'queue' in target ? target.queue.name : undefined;
}

export function ifUnchanged({ version }: { version: number }): { ifMatch: string } {
  return { ifMatch: `"${version}"` };
}

/** A call whose time ends during its last try has the node's earlier answer as its cause. */
function isOverloaded(error: unknown): boolean {
  const answer = hasCode(error, 'outcome_unknown') ? (error as Error).cause : error;
  return hasCode(answer, 'overloaded');
}

/**
 * Reads a task and calls `change` with it, again if another process has changed it in between, an answer was lost, or
 * the cluster cannot take the write yet. `first` is the task as it was first found.
 */
export async function withTask<Result>(
  client: Client,
  name: string,
  change: (current: TaskView | undefined, first: TaskView | undefined) => Promise<Result>,
): Promise<Result> {
  let first: TaskView | undefined;
  let tries = 0;
  let giveUpAt: number | undefined;
  for (;;) {
    const found = await client.getTask(name).catch((error: unknown) => {
      if (hasCode(error, 'task_not_found')) return undefined;
      throw error;
    });
    const current = found?.state === 'deleted' ? undefined : found;
    try {
      return await change(current, (first ??= current));
    } catch (error) {
      if (isOverloaded(error)) {
        if (giveUpAt === undefined) {
          warn(`sync waits up to ${MAX_OVERLOADED_MINUTES} minutes for the task "${name}": ${describe(error)}`);
          giveUpAt = performance.now() + MAX_OVERLOADED_MINUTES * 60_000;
        }
        if (performance.now() >= giveUpAt) throw error;
        await pause(OVERLOADED_PAUSE_MS);
      } else if (++tries === MAX_TRIES || !hasCode(error, ...LOST_RACE)) {
        throw error;
      }
    }
  }
}
