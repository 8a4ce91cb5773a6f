// The schedules that a task has for each customer. Each is a workflow whose one step triggers the task, so the task's
// handler and policies apply.
//
// A schedule must never have the label of an app's tasks, which would let a sync prune it. Its payload must never go
// into the step's `with`, where text is an expression.
import type { Client } from '../client.js';
import { hasCode, warn } from '../errors.js';
import type { TaskSpecSentBack } from '../generated/inputs.js';
import type { TaskView } from '../generated/types.js';

const OWNER_LABEL = 'campanile/schedule-of';
const APP_NAME_LABEL = 'campanile/schedule-app';
const MAX_LABEL_BYTES = 128;
const MAX_NAME_BYTES = 200;
const ID = /^[\w.:-]+$/;
const PAGE_SIZE = 1000;
/** The errors after which a schedule is read again: another process has removed it, or an answer was lost. */
const LOST_RACE = ['task_not_found', 'task_finished', 'conflict', 'outcome_unknown'];
const MAX_TRIES = 5;

export interface ScheduleOptions {
  cron: string;
  /** Default: UTC. */
  timeZone?: string;
  /** The labels of its runs. */
  labels?: Record<string, string>;
}

export interface TaskSchedule {
  id: string;
  cron: string;
  timeZone: string;
  /** As JSON. `null` if it has none. */
  payload: unknown;
  /** Its next occurrence. */
  next: Date | undefined;
}

function prefixOf(task: string): string {
  return `${task}/schedules/`;
}

/** One that was removed while it had failed work stays as a task, without its cron. */
function isSchedule(view: TaskView): boolean {
  return view.labels?.[OWNER_LABEL] !== undefined && Boolean(view.schedules?.length);
}

async function findSchedule(client: Client, name: string): Promise<TaskView | undefined> {
  try {
    const view = await client.getTask(name);
    return view.state !== 'deleted' && isSchedule(view) ? view : undefined;
  } catch (error) {
    if (hasCode(error, 'task_not_found')) return undefined;
    throw error;
  }
}

async function* listSchedules(client: Client, task: string): AsyncGenerator<TaskSchedule> {
  const prefix = prefixOf(task);
  for await (const view of client.paginate((page) => client.listTasks({ prefix, limit: PAGE_SIZE, ...page }))) {
    const id = view.name.slice(prefix.length);
    const [schedule] = view.schedules ?? [];
    if (!isSchedule(view) || !ID.test(id) || !schedule || !('cron' in schedule)) continue;
    const next = view.next ? new Date(view.next.scheduled_at) : undefined;
    yield { id, cron: schedule.cron, timeZone: schedule.time_zone ?? 'UTC', payload: view.payload ?? null, next };
  }
}

/** The schedules of one task. One keeps its name when the task is renamed, so that no occurrence is repeated or lost. */
export class Schedules {
  readonly #client: Client;
  readonly #app: string | undefined;
  readonly #task: string;
  readonly #formerNames: readonly string[];
  readonly #definition: TaskSpecSentBack;

  constructor(
    client: Client,
    app: string | undefined,
    task: string,
    formerNames: readonly string[],
    definition: TaskSpecSentBack,
  ) {
    this.#client = client;
    this.#app = app;
    this.#task = task;
    this.#formerNames = formerNames;
    this.#definition = definition;
  }

  /** Returns the names that the schedule may have. The first is under the task's current name. */
  #namesOf(id: string): [string, ...string[]] {
    if (typeof id !== 'string' || !ID.test(id)) {
      throw new TypeError(`a schedule's id must be text of A-Za-z0-9._:-, got ${JSON.stringify(id)}`);
    }
    const name = prefixOf(this.#task) + id;
    if (name.length > MAX_NAME_BYTES) {
      throw new RangeError(`the id of a schedule is too long: "${name}" has more than ${MAX_NAME_BYTES} bytes`);
    }
    const formerNames = this.#formerNames.map((former) => prefixOf(former) + id);
    return [name, ...formerNames.filter(({ length }) => length <= MAX_NAME_BYTES)];
  }

  async put(id: string, payload: unknown, { cron, timeZone, labels }: ScheduleOptions): Promise<void> {
    const task = this.#task;
    const [current, ...formerNames] = this.#namesOf(id);
    let name = current;
    for (const former of formerNames) {
      if (await findSchedule(this.#client, former)) name = former;
    }
    const { warnings = [] } = await this.#client.putTask(name, {
      target: { workflow: { steps: { run: { task } } } },
      cron,
      timeZone,
      catch_up: this.#definition.catch_up,
      payload: payload ?? this.#definition.payload,
      labels: { [OWNER_LABEL]: task.slice(0, MAX_LABEL_BYTES), ...(this.#app && { [APP_NAME_LABEL]: this.#app }) },
      run_labels: labels,
    });
    if (warnings.some(({ code }) => code === 'unknown_task')) {
      warn(`the runs of "${name}" fail until the app's sync has written the task "${task}"`);
    }
  }

  async list(): Promise<TaskSchedule[]> {
    const found: TaskSchedule[] = [];
    for (const task of [this.#task, ...this.#formerNames]) {
      for await (const schedule of listSchedules(this.#client, task)) found.push(schedule);
    }
    return found;
  }

  /** Returns whether the schedule existed. */
  async remove(id: string): Promise<boolean> {
    const names = this.#namesOf(id);
    // A refusal under a former name must come before the first deletion.
    for (const former of names.slice(1)) await this.#findOwn(former);
    let hasExisted = false;
    for (const name of names) {
      if (await this.#removeName(name)) hasExisted = true;
    }
    return hasExisted;
  }

  /** Returns whether a schedule had this name. */
  async #removeName(name: string): Promise<boolean> {
    for (let tries = 1; ; tries++) {
      const view = await this.#findOwn(name);
      if (!view) return tries > 1;
      try {
        await this.#delete(view);
        return true;
      } catch (error) {
        if (tries === MAX_TRIES || !hasCode(error, ...LOST_RACE)) throw error;
      }
    }
  }

  /** Throws if the schedule is another app's. */
  async #findOwn(name: string): Promise<TaskView | undefined> {
    const view = await findSchedule(this.#client, name);
    const owner = view?.labels?.[APP_NAME_LABEL];
    if (owner !== undefined && owner !== this.#app) {
      throw new Error(`the schedule "${name}" belongs to the app "${owner}", so only that removes it`);
    }
    return view;
  }

  async #delete({ id, name, target, labels }: TaskView): Promise<void> {
    try {
      // Only a deletion by id is repeated after a lost answer.
      await this.#client.deleteTask(id);
    } catch (error) {
      if (!hasCode(error, 'run_live')) throw error;
      // The cluster keeps a task with failed work, unless its live runs are cancelled too.
      // Its history must not keep the customer's payload.
      await this.#client.putTask(name, { target, labels, keep_versions: 1 });
    }
  }
}
