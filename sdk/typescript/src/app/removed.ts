// Reports, pauses or deletes the tasks that have left an app's code. It must never delete one that still has work.
import type { Client } from '../client.js';
import { describe, hasCode, warn } from '../errors.js';
import type { TaskView } from '../generated/types.js';
import {
  APP_LABEL,
  ifUnchanged,
  NAME_LABEL,
  PAUSE_REASON,
  PAUSED_LABEL,
  queueOf,
  reasonToSkip,
  withTask,
} from './ownership.js';
import type { Sync } from './sync.js';

const LIVE_STATES = ['pending', 'running', 'retrying'] as const;
const PAGE_SIZE = 1000;
const MAX_COUNT = 10_000;

/** `names` and `queues` are those in the code. */
export async function syncRemoved(sync: Sync, names: Set<string>, queues: string[]): Promise<void> {
  const { client, app, removed } = sync;
  const isOwn = (task: TaskView): boolean => NAME_LABEL in (task.labels ?? {}) && !reasonToSkip(task, app, false);
  try {
    for await (const task of client.paginate((page) => client.listTasks({ label: `${APP_LABEL}=true`, ...page }))) {
      if (names.has(task.name) || reasonToSkip(task, app, false)) continue;
      if (!isOwn(task)) {
        const advice = 'An unnamed app wrote it. If no app has it, remove it with campanile task delete';
        if (queues.includes(queueOf(task) ?? '')) await report(client, task, advice);
      } else if (removed === 'keep') {
        await report(client, task, "Add it to a task's formerNames, or sync with removed: 'pause' or 'prune'");
      } else {
        await withTask(client, task.name, async (current) => current && isOwn(current) && retire(sync, current));
      }
    }
  } catch (error) {
    if (removed !== 'keep') throw error;
    warn(`sync cannot look for tasks that are no longer in the code: ${describe(error)}`);
  }
}

async function report(client: Client, task: TaskView, advice: string): Promise<void> {
  const filter = { task: task.name, state: LIVE_STATES.join(), limit: PAGE_SIZE };
  const runs = await count(client, MAX_COUNT, (page) => client.findRuns({ ...filter, ...page }));
  const fires = task.state === 'active' && (task.next || task.triggers?.length) ? 'still fires' : 'does not fire';
  const waiting = runs === 1 ? '1 run waits' : `${runs === MAX_COUNT ? 'at least ' : ''}${runs} runs wait`;
  warn(`the task "${task.name}" is no longer in the code. It ${fires}, and ${waiting}. ${advice}`);
}

async function retire({ client, dryRun, removed }: Sync, task: TaskView): Promise<void> {
  const { name } = task;
  let condition = ifUnchanged(task);
  // The pause also comes before a delete, so that nothing fires after the search for work.
  if (task.state === 'active' && !dryRun) {
    const labels = { ...task.labels, [PAUSED_LABEL]: 'true' };
    condition = ifUnchanged(await client.putTask(name, { ...task, labels }, condition));
    await client.pauseTask(name, { ...condition, headers: { 'campanile-reason': PAUSE_REASON } });
  }
  const paused = { ...task, state: 'paused' };
  if (removed === 'pause') return report(client, paused, 'Sync leaves it paused');
  try {
    if (!(await hasWork(client, name))) {
      const deleted = dryRun ? undefined : await client.deleteTask(name, condition);
      warn(`the task "${name}" is no longer in the code. Sync deletes it`);
      for (const { message } of deleted?.warnings ?? []) warn(`task "${name}": ${message}`);
      return;
    }
  } catch (error) {
    if (!hasCode(error, 'run_live')) throw error;
  }
  return report(
    client,
    paused,
    'Sync leaves it paused, and deletes it only once it has no live run and no dead letter',
  );
}

async function hasWork(client: Client, task: string): Promise<boolean> {
  if (await count(client, 1, (page) => client.findRuns({ task, state: LIVE_STATES.join(), ...page }))) return true;
  // Only this list has the runs that a workflow's steps have started.
  for (const state of LIVE_STATES) {
    if (await count(client, 1, (page) => client.listRuns(task, { state, ...page }))) return true;
  }
  // A dead letter stays in the queue that the task had then.
  for (const { name } of (await client.listQueues()).items) {
    if (await count(client, 1, (page) => client.listDead(name, { task, ...page }))) return true;
  }
  return false;
}

/** Counts the items of a list, up to `max`. */
async function count(client: Client, max: number, list: Parameters<Client['paginate']>[0]): Promise<number> {
  const items = client.paginate(list);
  let found = 0;
  while (found < max && !(await items.next()).done) found++;
  return found;
}
