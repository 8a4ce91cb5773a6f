// The client: the generated call of every operation, and shorter forms of the common ones.
import { keyText } from './checks.js';
import { expand, isOneTime, type TaskInput } from './definition.js';
import { BatchError, errorOf, warn } from './errors.js';
import type * as I from './generated/inputs.js';
import { Operations } from './generated/operations.js';
import type { BatchLine, RunView, SelectedRun, TaskWritten, Triggered } from './generated/types.js';
import type { CallOptions } from './http/call.js';
import { Sender } from './http/sender.js';
import { resolveSettings, type ClientOptions, type Endpoints } from './http/settings.js';
import { Batch } from './jobs/batch.js';
import { changeMatching, type RunFilter } from './jobs/matching.js';
import { RunWaiter, type WaitOptions } from './jobs/wait.js';
import { randomKey } from './keys.js';
import type { Duration } from './time.js';

/** When a job is due, and what it carries beside its payload. */
export type JobOptions = Pick<I.TriggerRequest, 'delay' | 'at' | 'priority' | 'labels'>;

export interface KeyOptions extends CallOptions {
  /** A repeat with the same key adds no job. Default: a random key. */
  idempotencyKey?: string;
  /** How long the cluster remembers the key, up to 30 days. Default: 10 minutes. */
  idempotencyTtl?: Duration;
}

/** Returns the caller's idempotency key, which may also be among the headers. */
export function keyOf({ idempotencyKey, headers = {} }: KeyOptions): string | undefined {
  const header = Object.entries(headers).find(([name]) => name.toLowerCase() === 'idempotency-key');
  return keyText(idempotencyKey ?? header?.[1]);
}

function addedNoJob(task: I.TaskSpecSentBack, { change }: TaskWritten): boolean {
  return change !== 'created' && isOneTime(task);
}

function warnOfNoJob({ name, change }: TaskWritten): void {
  warn(
    `the one-time task "${name}" existed already, so this call ${change === 'unchanged' ? 'added no job' : 'replaced it'}. ` +
      `For one job a call, define the task without a schedule, and use trigger(name, payload, { delay }) or { at }`,
  );
}

/** A client of one namespace. */
export class Client extends Operations {
  readonly #waiter: RunWaiter;
  readonly #timeout: number | undefined;

  /** `endpoints` defaults to `CAMPANILE_ENDPOINT`, or else to the nodes of `campanile dev`. */
  constructor(endpoints?: Endpoints, options: ClientOptions = {}) {
    const settings = resolveSettings(endpoints, options);
    const sender = new Sender(settings);
    super(sender.forOperations());
    this.#waiter = new RunWaiter(new Operations(sender.forOperations(() => ({ maxBackOffs: 0 }))));
    this.#timeout = settings.timeout;
  }

  /** Creates a task, or replaces its whole definition. */
  override async putTask(
    name: string,
    task: TaskInput,
    options?: Parameters<Operations['putTask']>[2],
  ): Promise<TaskWritten> {
    const definition = expand(task);
    const written = await super.putTask(name, definition, options);
    if (addedNoJob(definition, written)) warnOfNoJob(written);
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
    const idempotencyKey = keyOf(options ?? {}) ?? randomKey();
    const lines = await super.createBatch(tasks, { ...options, idempotencyKey });
    if (options?.mode === 'dry_run') return lines;
    const lost = lines.find(
      (line, index) => 'task' in line && addedNoJob(tasks[index] as I.TaskSpecSentBack, line.task),
    );
    if (lost && 'task' in lost) warnOfNoJob(lost.task);
    const problems = lines.flatMap((line) => ('error' in line && line.error.code !== 'task_exists' ? line.error : []));
    if (problems[0]) {
      const error = new BatchError(lines, problems.length, errorOf(problems[0]), idempotencyKey);
      if (problems.length === lines.length) throw error;
      warn(`createBatch: ${error.message}`);
    }
    return lines;
  }

  /**
   * Submits one job, with the task's payload unless one is given. With `wait`, the answer comes when the run has ended
   * or that time has passed, and has its `state`.
   */
  async trigger(
    name: string,
    payload?: unknown,
    options?: JobOptions & KeyOptions & { wait?: Duration },
  ): Promise<Triggered> {
    const { delay, at, priority, labels, ...call } = options ?? {};
    // An older node would ignore the key's life and forget the key early. It does refuse `wait`.
    if (call.idempotencyTtl !== undefined) call.wait ??= 0;
    call.idempotencyKey = keyOf(call) ?? randomKey();
    return this.triggerTask(name, { payload, delay, at, priority, labels }, call);
  }

  /**
   * Submits any number of jobs, and returns their runs in order. If some are not accepted, a `BatchError` has the run
   * or the error of each.
   */
  async triggerMany(name: string, jobs: Iterable<I.TriggerRequest>, options: KeyOptions = {}): Promise<Triggered[]> {
    const send = (chunk: I.TriggerRequest[]) => this.triggerBatch(name, chunk, options);
    return new Batch(keyOf(options), send, options.signal, options.timeout ?? this.#timeout).submit(jobs);
  }

  /** Returns the run once it has ended, in whichever state. */
  waitForRun(id: string, options: WaitOptions = {}): Promise<RunView> {
    return this.#waiter.wait(id, options);
  }

  /** Cancels all live runs that match. A run that was left as it is has a `code`. */
  cancelMatching(filter: RunFilter, options?: CallOptions): Promise<SelectedRun[]> {
    return changeMatching(filter, (selection) => this.cancelRuns(selection, options));
  }

  /** Retries all failed runs that match. Each has `retried_as`, or else a `code`. */
  retryMatching(filter: RunFilter, options?: CallOptions): Promise<SelectedRun[]> {
    return changeMatching(filter, (selection) => this.retryRuns(selection, options));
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
