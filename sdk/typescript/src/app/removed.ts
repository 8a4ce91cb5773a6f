// Reports, pauses or deletes the tasks that have left an app's code. It must never delete one that still has work.
import type { Client } from '../client.js';
import { APP_LABEL } from '../definition.js';
import { describe, hasCode, warn, type CampanileError } from '../errors.js';
import type { TaskView, Warning } from '../generated/types.js';
import { ifUnchanged, NAME_LABEL, PAUSE_REASON, queueOf, reasonToSkip, RENAMED_LABEL, withTask } from './ownership.js';
import { listSchedules } from './schedules.js';
import type { Sync } from './sync-state.js';

const LIVE_STATES = ['pending', 'running', 'retrying'] as const;
const HAS_LIVE_RUNS = 'it has live runs';
const PAGE_SIZE = 1000;
const MAX_COUNT = 10_000;

/** `queues` are those in the code. */
export async function syncRemoved(sync: Sync, queues: string[]): Promise<void> {
  const { client, app, names, removed } = sync;
  const isOwn = (task: TaskView): boolean => NAME_LABEL in (task.labels ?? {}) && !reasonToSkip(task, app, false);
  try {
    for await (const task of client.paginate((page) => client.listTasks({ label: `${APP_LABEL}=true`, ...page }))) {
      if (names.has(task.name) || reasonToSkip(task, app, false)) continue;
      if (sync.paused.has(task.name)) task.state = 'paused';
      if (!isOwn(task)) {
        const advice = 'An unnamed app wrote it. If no app has it, remove it with campanile task delete';
        if (queues.includes(queueOf(task) ?? '')) await report(client, task, advice);
      } else if (removed === 'keep') {
        await report(client, task, "Add it to a task's formerNames, or sync with removed: 'pause' or 'prune'");
      } else {
        // Another writer may give the name to a new task once this one is deleted.
        await withTask(client, task.id, async (current) => current && isOwn(current) && retire(sync, current));
      }
    }
  } catch (error) {
    if (removed !== 'keep') throw error;
    warn(`sync cannot look for tasks that are no longer in the code: ${describe(error)}`);
  }
}

/** In the rollback of a rename, pauses the newer name of `task`, so that only one of the two fires. */
export async function pauseNewerName(sync: Sync, task: TaskView): Promise<void> {
  const name = task.labels?.[RENAMED_LABEL];
  if (!name || sync.names.has(name) || sync.paused.has(name)) return;
  await withTask(sync.client, name, async (newer) => {
    if (newer?.state !== 'active' || reasonToSkip(newer, sync.app, false)) return;
    await pause(sync, newer);
    warn(`the task "${name}", formerly "${task.name}", is no longer in the code. Sync pauses it`);
  });
}

async function pause({ client, dryRun, paused }: Sync, task: TaskView): Promise<void> {
  if (!dryRun) await client.pauseTask(task.id, { ...ifUnchanged(task), headers: { 'campanile-reason': PAUSE_REASON } });
  paused.add(task.name);
}

function countLiveRuns(client: Client, task: string, max: number): Promise<number> {
  return count(client, max, (page) => client.findRuns({ task, state: LIVE_STATES.join(), limit: PAGE_SIZE, ...page }));
}

async function report(client: Client, task: TaskView, advice: string): Promise<void> {
  const runs = await countLiveRuns(client, task.name, MAX_COUNT);
  const fires = task.state === 'active' && (task.next || task.triggers?.length) ? 'still fires' : 'does not fire';
  const waiting = runs === 1 ? '1 run waits' : `${runs === MAX_COUNT ? 'at least ' : ''}${runs} runs wait`;
  warn(`the task "${task.name}" is no longer in the code. It ${fires}, and ${waiting}. ${advice}`);
}

async function retire(sync: Sync, task: TaskView): Promise<void> {
  const { client, removed } = sync;
  // The pause also comes before a delete, so that nothing fires after the search for work.
  if (task.state === 'active') await pause(sync, task);
  const left = { ...task, state: task.state === 'finished' ? 'finished' : 'paused' };
  const advice = `Sync leaves it ${left.state}`;
  if (removed === 'pause') return report(client, left, advice);
  const obstacle = (await findWork(client, task.name)) ?? (await prune(sync, task));
  if (obstacle) await report(client, left, `${advice}, and cannot delete it yet: ${obstacle}`);
}

/** Returns the node's reason if it refuses. */
async function prune({ client, dryRun }: Sync, task: TaskView): Promise<string | undefined> {
  try {
    const warnings = dryRun ? [] : await deleteTask(client, task);
    warn(`the task "${task.name}" is no longer in the code. Sync deletes it`);
    for (const { message } of warnings) warn(`task "${task.name}": ${message}`);
    return undefined;
  } catch (error) {
    if (!hasCode(error, 'run_live')) throw error;
    return (error as CampanileError).detail;
  }
}

/** Returns the node's warnings. If the repeat after a lost answer finds no task, the deletion has succeeded. */
async function deleteTask(client: Client, task: TaskView): Promise<Warning[]> {
  try {
    return (await client.deleteTask(task.id, ifUnchanged(task))).warnings ?? [];
  } catch (error) {
    if (!hasCode((error as Error).cause, 'task_not_found')) throw error;
    return [];
  }
}

/** Returns what keeps a task. A node would delete one with live runs, and a dry run does not ask it. */
async function findWork(client: Client, task: string): Promise<string | undefined> {
  if (await countLiveRuns(client, task, 1)) return HAS_LIVE_RUNS;
  // Only this list has the runs that a workflow's steps have started.
  for (const state of LIVE_STATES) {
    if (await count(client, 1, (page) => client.listRuns(task, { state, ...page }))) return HAS_LIVE_RUNS;
  }
  if (!(await listSchedules(client, task).next()).done) return `the schedules ${task}/schedules/… trigger it`;
  // A dead letter stays in the queue that the task had then.
  for (const { name } of (await client.listQueues()).items) {
    if (await count(client, 1, (page) => client.listDead(name, { task, ...page }))) return 'it has dead letters';
  }
  return undefined;
}

/** Counts the items of a list, up to `max`. */
async function count(client: Client, max: number, list: Parameters<Client['paginate']>[0]): Promise<number> {
  const items = client.paginate(list);
  let found = 0;
  while (found < max && !(await items.next()).done) found++;
  return found;
}
