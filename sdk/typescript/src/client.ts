// The client: the generated call of every operation, and shorter forms of the common ones.
import { Operations } from './generated/operations.js';
import type { Schedule, Target, TaskSpecSentBack, TaskWritten, Triggered } from './generated/types.js';
import { buildCall, type CallOptions } from './http/call.js';
import { Sender } from './http/sender.js';
import { resolveSettings, type ClientOptions, type Endpoints } from './http/settings.js';

/** A task's definition, with short forms of `target` and `schedules`. */
export interface TaskOptions extends Omit<TaskSpecSentBack, 'target'> {
  target?: Target;
  /** Makes this queue the target. */
  queue?: string;
  /** Makes a webhook to this URL the target. */
  url?: string;
  /** Adds a cron schedule. */
  cron?: string;
  /** The time zone of `cron`. Default: UTC. */
  timeZone?: string;
  /** Adds a schedule with this period, such as `5m`. */
  every?: string;
  /** Adds one occurrence at this instant. */
  at?: string | Date;
  /** Adds one occurrence after this duration, such as `15m`. */
  delay?: string;
}

/** A client of one namespace. */
export class Client extends Operations {
  /** `endpoints` defaults to `CAMPANILE_ENDPOINT`, or else to the nodes of `campanile dev`. */
  constructor(endpoints?: Endpoints, options: ClientOptions = {}) {
    const settings = resolveSettings(endpoints, options);
    const sender = new Sender(settings);
    super(async (operation, names, body, options) => {
      return sender.send(buildCall(settings, operation, names, body, options)) as Promise<never>;
    });
  }

  /** Creates a task, or replaces its whole definition. */
  override async putTask(
    name: string,
    task: TaskOptions,
    options?: Parameters<Operations['putTask']>[2],
  ): Promise<TaskWritten> {
    const { target, queue, url, cron, timeZone, every, at, delay, ...fields } = task;
    const targets = [target, queue && { queue: { name: queue } }, url && { http: { url } }].filter(Boolean);
    if (targets.length !== 1) throw new TypeError('a task needs exactly one of queue, url and target');
    if (timeZone !== undefined && cron === undefined) throw new TypeError('timeZone needs cron');
    const schedules: Schedule[] = [...(fields.schedules ?? [])];
    if (cron !== undefined) schedules.push({ cron, time_zone: timeZone });
    if (every !== undefined) schedules.push({ every });
    if (at !== undefined) schedules.push({ at: at instanceof Date ? at.toISOString() : at });
    if (delay !== undefined) schedules.push({ delay });
    return super.putTask(name, { ...fields, schedules, target: targets[0] as Target }, options);
  }

  /** Starts one run, with the task's payload unless one is given. The default idempotency key is random. */
  trigger(name: string, payload?: unknown, options?: CallOptions & { idempotencyKey?: string }): Promise<Triggered> {
    const idempotencyKey = options?.idempotencyKey ?? crypto.randomUUID();
    return this.triggerTask(name, { payload }, { ...options, idempotencyKey });
  }

  /** Yields the items of all pages of a list: `client.paginate((page) => client.listRuns('welcome', page))`. */
  async *paginate<Item>(
    list: (page: { page_token?: string }) => Promise<{ items: Item[]; next_page_token?: string | null }>,
  ): AsyncGenerator<Item> {
    for (let page = await list({}); ; page = await list({ page_token: page.next_page_token })) {
      yield* page.items;
      if (!page.next_page_token) return;
    }
  }
}
