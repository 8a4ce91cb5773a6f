// Writes one task of an `App` to the cluster. It must never replace a task that `campanile apply` wrote.
import type { Client } from '../client.js';
import { APP_LABEL } from '../definition.js';
import { errorOf, warn } from '../errors.js';
import type { TaskSpecSentBack } from '../generated/inputs.js';
import type { BatchLine, Change, TaskView, TaskWritten } from '../generated/types.js';
import { changeMatching } from '../jobs/matching.js';
import {
  ifUnchanged,
  isPausedBySync,
  NAME_LABEL,
  queueOf,
  reasonToSkip,
  RENAMED_LABEL,
  withTask,
} from './ownership.js';
import { pauseNewerName } from './removed.js';
import type { Sync } from './sync-state.js';

export type SyncResult = Change | 'skipped';

export interface Declared {
  name: string;
  definition: TaskSpecSentBack;
  queue: string;
  formerNames: readonly string[];
}

export function syncTask(sync: Sync, task: Declared): Promise<SyncResult> {
  const { client } = sync;
  return withTask(client, task.name, async (current, first) => {
    const reason = current && reasonToSkip(current, sync.app, sync.force);
    if (reason) {
      warn(`sync skips the task "${task.name}": ${reason}`);
      return 'skipped';
    }
    let { definition } = task;
    // An invalid schedule must not stop that of another name.
    if (task.formerNames.length > 0 || current?.labels?.[RENAMED_LABEL]) await tryOut(client, task.name, definition);
    if (current) await pauseNewerName(sync, current);
    for (const name of task.formerNames) {
      const former = await syncFormer(sync, task, name);
      if (!former || current) continue;
      if (wouldRepeat(task, former) || (former.state === 'paused' && !(await isPausedBySync(client, former)))) {
        definition = { ...definition, state: 'paused' };
      }
    }
    if (current && !sync.dryRun && (await isPausedBySync(client, current))) {
      await client.resumeTask(task.name, ifUnchanged(current));
    }
    return write(sync, { ...task, definition }, current, first);
  });
}

/** Stops a former name of `task` from firing. Returns that task as it was, if it is this app's. */
function syncFormer(sync: Sync, task: Declared, name: string): Promise<TaskView | undefined> {
  return withTask(sync.client, name, async (current, first) => {
    if (!current) return undefined;
    if (reasonToSkip(current, sync.app, false)) {
      warn(`sync skips the former name "${name}": that task is not this app's`);
      return undefined;
    }
    await pauseNewerName(sync, current);
    const labels = { ...task.definition.labels, [RENAMED_LABEL]: task.name };
    const definition = { ...task.definition, labels, schedules: [], triggers: undefined };
    await write(sync, { ...task, name, definition }, current, first);
    return current;
  });
}

/** Warns of what a new name does not take over. Returns whether it would repeat a limited number of runs. */
function wouldRepeat({ name, definition }: Declared, former: TaskView): boolean {
  const { schedules, remaining, overlap } = definition;
  const has = (kind: string): boolean => Boolean(schedules?.some((schedule) => kind in schedule));
  const repeats = (typeof remaining === 'number' || has('at') || has('delay')) && former.tally.fired > 0;
  const subject = `the task "${name}", formerly "${former.name}",`;
  if (repeats) warn(`${subject} would repeat its limited runs, so it is created paused`);
  if (has('every')) warn(`${subject} starts its interval again`);
  if (overlap && overlap !== 'allow') warn(`${subject} may run beside the runs of its former name, despite overlap`);
  return repeats;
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
  first: TaskView | undefined,
): Promise<Change> {
  const { client, app, dryRun, move } = sync;
  const marked = {
    ...definition,
    labels: { ...definition.labels, [APP_LABEL]: 'true', ...(app && { [NAME_LABEL]: app }) },
  };
  const { change, warnings = [] } = await (dryRun
    ? tryOut(client, name, marked)
    : client.putTask(name, marked, current ? ifUnchanged(current) : { ifNoneMatch: '*' }));
  const oldQueue = (first && queueOf(first)) ?? queue;
  if (oldQueue !== queue && first?.labels?.[APP_LABEL] && !first.labels[NAME_LABEL]) {
    const changed = `task "${name}" changes from the queue "${oldQueue}" to "${queue}"`;
    warn(`${changed}. If two apps have a task of this name, name the apps: new App(endpoints, { name, queue })`);
  }
  const moves = move && current && !dryRun;
  if (moves) await moveRuns(client, name);
  for (const { code, message } of warnings) {
    if (code === 'runs_in_old_queue') {
      if (!moves) warn(`task "${name}": ${message}. sync({ move: true }) moves them`);
    } else if (code !== 'runs_keep_old_version') warn(`task "${name}": ${message}`);
  }
  return change;
}

async function moveRuns(client: Client, task: string): Promise<void> {
  const left = (await changeMatching({ task }, (selection) => client.moveRuns(selection))).filter(({ code }) => code);
  if (left[0]) warn(`task "${task}": ${left.length} of its runs did not move: ${left[0].detail ?? left[0].code}`);
}
