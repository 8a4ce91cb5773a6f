// The client: the generated call of every operation, and shorter forms of the common ones.
import { expand, isOneTime, type TaskInput } from './definition.js';
import { BatchError, errorOf, warn } from './errors.js';
import type * as I from './generated/inputs.js';
import { Operations } from './generated/operations.js';
import type { BatchLine, TaskWritten, Triggered } from './generated/types.js';
import { buildCall, type CallOptions } from './http/call.js';
import { Sender } from './http/sender.js';
import { resolveSettings, type ClientOptions, type Endpoints } from './http/settings.js';

/** Returns the caller's idempotency key, which may also be among the headers, or else a random one. */
function keyOf({ idempotencyKey, headers = {} }: CallOptions & { idempotencyKey?: string } = {}): string {
  const header = Object.entries(headers).find(([name]) => name.toLowerCase() === 'idempotency-key');
  return idempotencyKey ?? header?.[1] ?? crypto.randomUUID();
}

function warnIfNoNewJob(task: I.TaskSpecSentBack, { name, change }: TaskWritten): void {
  if (change === 'created' || !isOneTime(task)) return;
  warn(
    `the one-time task "${name}" existed already, so this call ${change === 'unchanged' ? 'added no job' : 'replaced it'}. ` +
      `For one job a call, define the task without a schedule, and use trigger(name, payload, { delay }) or { at }`,
  );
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
    task: TaskInput,
    options?: Parameters<Operations['putTask']>[2],
  ): Promise<TaskWritten> {
    const definition = expand(task);
    const written = await super.putTask(name, definition, options);
    warnIfNoNewJob(definition, written);
    return written;
  }

  /**
   * Writes many tasks, and returns the result of each. Unless it is a dry run, it throws a `BatchError` if all were
   * refused, and warns if some were. A task that exists already counts as written.
   */
  override async createBatch(
    tasks: readonly I.TaskSpecSentBack[],
    options?: Parameters<Operations['createBatch']>[1],
  ): Promise<BatchLine[]> {
    const lines = await super.createBatch(tasks, options);
    if (options?.mode === 'dry_run') return lines;
    const problems = lines.flatMap((line) => ('error' in line && line.error.code !== 'task_exists' ? line.error : []));
    if (problems[0]) {
      const error = new BatchError(lines, problems.length, errorOf(problems[0]));
      if (problems.length === lines.length) throw error;
      warn(`createBatch: ${error.message}`);
    }
    return lines;
  }

  /** Starts one run, with the task's payload unless one is given. The default idempotency key is random. */
  trigger(name: string, payload?: unknown, options?: CallOptions & { idempotencyKey?: string }): Promise<Triggered> {
    const idempotencyKey = keyOf(options);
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
