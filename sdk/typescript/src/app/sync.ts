// Writes one task of an `App` to the cluster. It must never replace a task that `campanile apply` wrote.
import type { Client } from '../client.js';
import { CampanileError, errorOf, warn } from '../errors.js';
import type { TaskSpecSentBack } from '../generated/inputs.js';
import type { BatchLine, Change, TaskView, TaskWritten } from '../generated/types.js';
import { changeMatching } from '../jobs/matching.js';
import {
  APP_LABEL,
  ifUnchanged,
  isPausedBySync,
  NAME_LABEL,
  PAUSED_LABEL,
  queueOf,
  reasonToSkip,
  withTask,
} from './ownership.js';

export type SyncResult = Change | 'skipped';

export interface SyncOptions {
  /** Takes over the tasks that something else wrote, unless they are in a set of `campanile apply`. */
  force?: boolean;
  /** Writes nothing, and returns and warns as a real sync would. */
  dryRun?: boolean;
  /** Moves the runs that wait in a task's earlier queues to its current one. */
  move?: boolean;
  /** What a named app does with its tasks that are no longer in the code. Default: `keep`. */
  removed?: 'keep' | 'pause' | 'prune';
}

/** One call of `sync`. `app` is the app's name. */
export interface Sync extends Required<SyncOptions> {
  client: Client;
  app: string | undefined;
}

export interface Declared {
  name: string;
  definition: TaskSpecSentBack;
  queue: string;
  formerNames: readonly string[];
}

export function syncTask(sync: Sync, task: Declared): Promise<SyncResult> {
  const { client } = sync;
  return withTask(client, task.name, async (current) => {
    const reason = current && reasonToSkip(current, sync.app, sync.force);
    if (reason) {
      warn(`sync skips the task "${task.name}": ${reason}`);
      return 'skipped';
    }
    let { definition } = task;
    // An invalid schedule must not stop that of a former name.
    if (task.formerNames.length > 0) await tryOut(client, task.name, definition);
    for (const name of task.formerNames) {
      if ((await syncFormer(sync, { ...task, name })) && !current) definition = { ...definition, state: 'paused' };
    }
    // The write removes the label, so after a crash between the two, the other order would leave the task paused.
    if (current && !sync.dryRun && (await isPausedBySync(client, current))) {
      await client.resumeTask(task.name, ifUnchanged(current));
    }
    return write(sync, { ...task, definition }, current);
  });
}

/** Stops a former name from firing, and returns whether a person had paused it. */
function syncFormer(sync: Sync, task: Declared): Promise<boolean> {
  return withTask(sync.client, task.name, async (current) => {
    if (!current) return false;
    if (reasonToSkip(current, sync.app, false)) {
      warn(`sync skips the former name "${task.name}": that task is not this app's`);
      return false;
    }
    const isOurPause = await isPausedBySync(sync.client, current);
    const labels = { ...task.definition.labels, ...(isOurPause && { [PAUSED_LABEL]: 'true' }) };
    await write(
      sync,
      { ...task, definition: { ...task.definition, labels, schedules: [], triggers: undefined } },
      current,
    );
    return current.state === 'paused' && !isOurPause;
  });
}

async function tryOut(client: Client, name: string, definition: TaskSpecSentBack): Promise<TaskWritten> {
  const [line] = (await client.createBatch([{ ...definition, name }], { mode: 'dry_run' })) as [BatchLine];
  if ('error' in line) throw errorOf(line.error);
  return line.task;
}

async function write(
  sync: Sync,
  { name, definition, queue }: Declared,
  current: TaskView | undefined,
): Promise<Change> {
  const { client, app, dryRun, move } = sync;
  const marked = {
    ...definition,
    labels: { ...definition.labels, [APP_LABEL]: 'true', ...(app && { [NAME_LABEL]: app }) },
  };
  const { change, warnings = [] } = await (dryRun
    ? tryOut(client, name, marked)
    : client.putTask(name, marked, current ? ifUnchanged(current) : { ifNoneMatch: '*' }));
  const oldQueue = (current && queueOf(current)) ?? queue;
  const changed = `task "${name}" changes from the queue "${oldQueue}" to "${queue}"`;
  if (oldQueue !== queue && current?.labels?.[APP_LABEL] && !current.labels[NAME_LABEL]) {
    warn(`${changed}. If two apps have a task of this name, name the apps: new App(endpoints, { name, queue })`);
  }
  const isMoved = move && current && (dryRun || (await moveRuns(client, name)));
  const namesOldQueues = warnings.some(({ code }) => code === 'runs_in_old_queue');
  for (const { code, message } of warnings) {
    if (code === 'runs_in_old_queue') {
      if (!isMoved || dryRun) warn(`task "${name}": ${message}. sync({ move: true }) moves them`);
    } else if (code === 'runs_keep_old_version') {
      // Every deploy with live runs gets this one, but an older node has no other for a changed queue.
      if (oldQueue !== queue && !namesOldQueues && !isMoved)
        warn(`${changed}, so keep a worker on the old one: ${message}`);
    } else warn(`task "${name}": ${message}`);
  }
  return change;
}

/** Returns false if the cluster is too old for it. */
async function moveRuns(client: Client, task: string): Promise<boolean> {
  try {
    const left = (await changeMatching({ task }, (selection) => client.moveRuns(selection))).filter(({ code }) => code);
    if (left[0]) warn(`task "${task}": ${left.length} of its runs did not move: ${left[0].detail ?? left[0].code}`);
    return true;
  } catch (error) {
    if (!(error instanceof CampanileError) || error.code === 'task_not_found') throw error;
    if (error.status !== 404 && error.status !== 405 && error.code !== 'level_too_low') throw error;
    warn(`task "${task}": the cluster cannot move runs until it is upgraded`);
    return false;
  }
}
